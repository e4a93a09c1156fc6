// Plays the cases of suites/conformance/fences.txt, which all clients share.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { fenceTransaction } from "../dist/fence.js";

const TABLE = new URL("../../../suites/conformance/fences.txt", import.meta.url);

function readCases() {
  const cases = [];

  // An indented line continues the one above it.
  const table = readFileSync(TABLE, "utf8").replaceAll(/\r?\n +/g, " ");
  for (const line of table.split(/\r?\n/)) {
    const [keyword, ...words] = line.split(" ");

    if (keyword === "case") {
      const [database, token, claim, ...name] = words;
      const fence = { name: name.join(" "), token: BigInt(token), claim };
      cases.push({ database, fence, expected: [] });
    } else if (keyword === "write" && words[0].split(",").includes("node")) {
      cases.at(-1).expected.push(words.slice(1).join(" "));
    }
  }

  assert(cases.length > 0, "the table has no cases");
  return cases;
}

for (const { database, fence, expected } of readCases()) {
  if (database === "sqlite") continue;

  test(`on ${database}, the fence of ${fence.name} writes the shared statements`, async () => {
    const written = [];
    const transaction = {
      database,
      write: async (sql) => written.push(sql.replaceAll(/\s+/g, " ")),
      run: (_checks, writes) => Promise.all(writes.map((write) => write())),
    };

    await fenceTransaction(transaction, [fence]);

    assert.deepEqual(written, expected);
  });
}
