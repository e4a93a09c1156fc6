// The code of an agent's error decides what is thrown, whatever its text says.

import assert from "node:assert/strict";
import { test } from "node:test";
import { connect } from "leasehold-lock";
import { fakeAgent } from "./support.mjs";

/** Returns the error of an acquire that the agent rejects with these fields. */
async function errorFor(fields) {
  const agent = await fakeAgent((request) =>
    request.do === "hello" ? { version: 2 } : { error: "config", ...fields },
  );
  const locks = connect("memory:", { agent });
  return await locks.acquire("a").then(assert.fail, (error) => error);
}

test("a request of a later version is unsupported", async () => {
  for (const code of ["unknown_field", "unknown_op"]) {
    const error = await errorFor({ message: "reworded", code });

    assert.equal(error.name, "UnsupportedError");
    assert.equal(error.message, "the agent is older than this package: upgrade it (reworded)");
  }
});

test("an error with an unknown code, or without one, keeps its kind", async () => {
  for (const code of ["of_a_later_agent", undefined]) {
    const error = await errorFor({ message: "unknown field", code });

    assert.equal(error.name, "InvalidRequestError");
    assert.equal(error.message, "unknown field");
  }
});
