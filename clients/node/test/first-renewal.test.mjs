// A permit may be granted with a short lease, while its first renewal is in flight.

import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { fakeAgent, runAlone } from "./support.mjs";

const TTL = 600_000;
const SHORT_LEASE = 60_000;

/** Returns an agent that shows the renewal from this check on. Its holder must be another process. */
function agentThatRenewsAt(renewedCheck) {
  let checks = 0;

  return fakeAgent((request) => {
    if (request.do === "hello") return { version: 2 };
    if (request.do === "acquire") return { token: "1", for_ms: SHORT_LEASE };
    return { for_ms: ++checks < renewedCheck ? SHORT_LEASE : TTL };
  });
}

describe("the first renewal", { concurrency: true }, () => {
  for (const method of ["check", "refresh"]) {
    test(`${method} waits for it`, async () => {
      await runAlone(
        async ({ connect }, agent, method, ttl) => {
          const held = await connect("memory:", { agent }).semaphore("a", 2, { ttl }).acquire();

          await held[method](ttl / 2);

          assert(held.left > ttl / 2);
        },
        await agentThatRenewsAt(4),
        method,
        TTL,
      );
    });

    test(`${method} fails if it does not come`, async () => {
      await runAlone(
        async ({ connect }, agent, method, ttl) => {
          const held = await connect("memory:", { agent }).readLock("a", { ttl }).acquire();

          await assert.rejects(async () => await held[method](ttl / 2), { reason: "min_left" });
        },
        await agentThatRenewsAt(Infinity),
        method,
        TTL,
      );
    });
  }
});
