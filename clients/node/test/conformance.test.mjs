import assert from "node:assert/strict";
import { test } from "node:test";
import { runConformance } from "./support.mjs";

test("the client passes the conformance suite", async () => {
  assert.match(await runConformance(["--quick"]), /^\d{2,} passed, 0 failed/);
});
