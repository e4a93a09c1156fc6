// Runs the code of the documents, and tests their claims about redlock against the real library.

import assert from "node:assert/strict";
import fs from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { transform } from "esbuild";
import Redis from "ioredis";
import { connect } from "leasehold-lock";
import Redlock5 from "redlock";
import Redlock4 from "redlock4";
import { connected, PACKAGE, runModule, startRedis } from "./support.mjs";

const { url } = await startRedis();

/** The application's functions that a snippet may call. Each prints its name and arguments. */
const WORK = [
  "pay",
  "rebuildReport",
  "importRow",
  "callPartner",
  "transfer",
  "logIn",
  "schedule",
  "sendAlert",
];

/** Follows a snippet that alerts on lost locks. */
const LOSE_A_LOCK = `
  await locks.using("revoked", { ttl: 6000 }, async ({ signal }) => {
    const lost = new Promise((resolve) => signal.addEventListener("abort", resolve));
    await locks.revoke("revoked");
    await lost;
  }).catch(() => {});`;

const withContext = (code) => `
  import { connect as connectForTest } from "leasehold-lock";
  Object.assign(globalThis, { locks: connectForTest("${url}"), rows: [1, 2] });
  for (const name of ${JSON.stringify(WORK)}) globalThis[name] = (...args) => console.log(name, args);
  ${code.replaceAll("redis://localhost", url)}
  process.stdout.write("", () => process.exit()); // ioredis would keep the process alive`;

for (const page of [
  "../../docs/clients/node.md",
  "../../docs/clients/using-locks.md",
  "../../docs/getting-started/quick-start.md",
  "../../README.md",
  "README.md",
]) {
  const text = fs.readFileSync(join(PACKAGE, page), "utf8");
  const snippets = [...text.matchAll(/^```(js|ts)\n(.*?)^```/gms)];
  assert(snippets.length > 0, `${page} has no snippet`);
  for (const { 1: loader, 2: source, index } of snippets) {
    test(`${page}:${text.slice(0, index).split("\n").length} runs`, async () => {
      const program = source.includes("sendAlert(") ? source + LOSE_A_LOCK : source;
      const { code } = await transform(program, { loader, target: "node26" });

      const output = await runModule(withContext(code));

      assert.doesNotMatch(output, /undefined/);
      const named = WORK.filter((name) => source.includes(`${name}(`));
      assert.deepEqual(
        WORK.filter((name) => output.includes(`${name} [`)),
        named,
      );
    });
  }
}

for (const [version, Redlock] of [
  [4, Redlock4],
  [5, Redlock5],
]) {
  for (const keyPrefix of ["", "app:"]) {
    test(`redlock ${version} and Leasehold exclude each other with ?prefix=${keyPrefix}`, async (t) => {
      const redis = new Redis(url, { keyPrefix });
      t.after(() => redis.disconnect());
      const redlock = new Redlock([redis], { retryCount: 0 });
      const locks = await connected(connect(`${url}?prefix=${keyPrefix}`));
      const release = (lock) => (version === 4 ? lock.unlock() : lock.release());
      const names = [`a${version}`, `b${version}`];

      const old = await redlock.acquire(names, 600_000);
      for (const name of names) assert.equal(await locks.tryAcquire(name), null);
      const granted = locks.acquire(names[1]);
      await release(old);
      const held = await granted;

      const refusal = { name: version === 4 ? "LockError" : "ExecutionError" };
      await assert.rejects(redlock.acquire([names[1]], 600_000), refusal);
      await assert.rejects(redlock.acquire(names, 600_000), refusal);
      await assert.rejects(release(old), refusal);
      await held.release();
      await release(await redlock.acquire([names[1]], 600_000));
    });
  }
}
