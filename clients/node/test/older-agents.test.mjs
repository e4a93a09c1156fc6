// The code of an agent's error decides what is thrown, and its text only if it has no code.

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

const tooOld = (why) => `the agent is older than this package: upgrade it (${why})`;

test("an agent that does not know members is too old for pools", async () => {
  for (const fields of [
    { message: "reworded", code: "unknown_field", field: "members" },
    { message: "unknown field `members`, expected `name`" },
  ]) {
    const error = await errorFor(fields);

    assert.equal(error.name, "UnsupportedError");
    assert.equal(error.message, tooOld("it is too old for pools"));
  }
});

test("a request of a later version is unsupported", async () => {
  for (const fields of [
    { message: "reworded", code: "unknown_field", field: "label" },
    { message: "reworded", code: "unknown_op" },
    { message: "unknown field `label`, expected `members`" },
    { message: "unknown variant `detach`" },
    { message: "several locks at once are mutexes: leave permits and shared out" },
  ]) {
    const error = await errorFor(fields);

    assert.equal(error.name, "UnsupportedError");
    assert.equal(error.message, tooOld(fields.message));
  }
});

test("an error with an unknown code, or without a cause, keeps its kind", async () => {
  for (const fields of [
    { message: "unknown field `members`", code: "of_a_later_agent" },
    { message: "the name is empty" },
  ]) {
    const error = await errorFor(fields);

    assert.equal(error.name, "InvalidRequestError");
    assert.equal(error.message, fields.message);
  }
});
