// Compatibility tests for connections, credentials and errors.
// A change that breaks them breaks users' programs.

import assert from "node:assert/strict";
import { once } from "node:events";
import fs from "node:fs";
import { createRequire } from "node:module";
import { join } from "node:path";
import { test } from "node:test";
import Redis from "ioredis";
import * as leasehold from "leasehold-lock";
import { lossOf, newFolder, PROGRAM, start, startRedis, until } from "./support.mjs";

const { connect, BusyError, LockError, LostError, NoAgentError, UnavailableError } = leasehold;

test("clients of memory: exclude each other", async () => {
  const locks = connect("memory:", { label: "ours" });
  const rival = connect("memory:", { label: "rival" });

  assert.equal(await locks.using("shared", () => rival.tryAcquire("shared")), null);
});

test("a revoked lock is lost, on Redis through a shared agent", async () => {
  const agent = join(newFolder(), "agent");
  const shared = start(PROGRAM, ["agent", "--quiet", "--socket", agent], { stdio: "ignore" });
  shared.unref();
  await until(() => fs.existsSync(agent));
  const redis = new URL((await startRedis()).url);
  const client = connect(redis, { agent });

  const using = client.using("revoked", async (held) => {
    await until(async () => (await client.revoke("revoked")) === 1);
    assert((await lossOf(held)) instanceof LostError);
    assert.equal(held.left, 0);
  });

  await assert.rejects(using, { name: "LostError", lock: "revoked", reason: "revoked" });
  redis.username = redis.password = "wrong";
  await assert.rejects(connect(redis, { agent }).list(), leasehold.PermissionDeniedError);
  await client.close();
  shared.ref();
  shared.kill("SIGKILL");
  await once(shared, "exit");
});

test("a provider supplies the credentials", async (t) => {
  const { url } = await startRedis();
  const admin = new Redis(url);
  t.after(() => admin.disconnect());
  await admin.acl("SETUSER", "app", "on", ">secret", "~*", "&*", "+@all");

  for (const credentials of [() => "secret", async () => ({ user: "app", password: "secret" })]) {
    const own = connect(url.replace("//", "//app@"), { credentials });

    assert.match(await own.using("login", () => admin.client("LIST")), /user=app/);
  }
});

test("the errors, with import and require", async () => {
  const url = `sqlite:${newFolder()}/locks.db`;
  const required = createRequire(import.meta.url)("leasehold-lock");
  const kinds = "Busy Lost Unavailable NoAgent InvalidRequest PermissionDenied Unsupported";
  for (const kind of kinds.split(" ")) {
    assert(leasehold[`${kind}Error`].prototype instanceof LockError);
    assert.equal(required[`${kind}Error`], leasehold[`${kind}Error`]);
  }
  assert(NoAgentError.prototype instanceof UnavailableError);
  assert.equal(new BusyError("a").lock, "a");

  const memory = required.connect("memory:");
  await assert.rejects(async () => memory.acquire(""), leasehold.InvalidRequestError);
  await assert.rejects(memory.acquire("a", { replicas: 1 }), leasehold.UnsupportedError);
  await assert.rejects(connect(url, { agent: join(newFolder(), "none") }).list(), NoAgentError);
  await memory[Symbol.asyncDispose]();
});
