// Rotated passwords.

import assert from "node:assert/strict";
import { test } from "node:test";
import Redis from "ioredis";
import { connect } from "leasehold-lock";
import { runAlone, startRedis, until } from "./support.mjs";

const { url } = await startRedis();

test("a hold outlasts a rotated password and a provider that hangs and fails", async (t) => {
  const admin = new Redis(url);
  t.after(() => admin.disconnect());
  await admin.acl("SETUSER", "app", "on", ">first", "~*", "&*", "+@all");
  let password = "first";
  let failures = 0;
  const credentials = async () => {
    if (failures-- === 2) await new Promise(() => undefined);
    if (failures === 0) throw new Error("the vault is sealed");
    return { user: "app", password };
  };

  await connect(url, { credentials }).using("a", { ttl: 60_000 }, async () => {
    [password, failures] = ["second/@%", 2];
    await admin.acl("SETUSER", "app", "resetpass", `>${password}`);
    assert((await admin.client("KILL", "USER", "app")) > 0);

    await until(async () => (await admin.client("LIST")).includes("user=app"));
  });

  await until(async () => !(await admin.exists("leasehold:a")));
});

test("a provider does not keep the process alive", async () => {
  const output = await runAlone(async ({ connect }, url) => {
    const credentials = () => ({ user: "default", password: "any" });
    await connect(url, { credentials }).using("b", () => console.log("done"));
  }, url);

  assert.match(output, /done/);
});
