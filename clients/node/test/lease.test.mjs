// The state machine of a hold, without an agent or a clock.

import assert from "node:assert/strict";
import { test } from "node:test";
import { GRACE_TIMEOUT, Lease, MIN_TIME_LEFT } from "../dist/lease.js";

/** Returns a lease that was granted at time 0. */
function heldLease(validFor = 3000) {
  const lease = new Lease();
  lease.confirm(0, validFor, 0);
  lease.start();
  return lease;
}

test("a deadline counts from the request", () => {
  const lease = heldLease();

  lease.confirm(1000, 3000, 1500);

  assert.equal(lease.left(1500), 2500);
  assert.equal(lease.left(5000), 0);
});

test("a confirmation never shortens the deadline", () => {
  const lease = heldLease();

  lease.confirm(1000, 100, 1000);

  assert.equal(lease.deadline, 3000);
});

test("a check is due after a third of the time left", () => {
  const lease = heldLease();

  assert.equal(lease.nextTick(0), 1000);
  assert(!lease.isCheckDue(999));
  assert(lease.isCheckDue(1000));
});

test("a silent agent gets no grace period", () => {
  const lease = heldLease();

  lease.beginCheck(1000);
  lease.beginCheck(2990);

  assert.equal(lease.expiresAt, 3000);
  assert.equal(lease.responseDeadline, 3000);
  assert(!lease.isCheckDue(3000));
});

test("a pause past the deadline allows one late check", () => {
  const lease = heldLease();
  assert(lease.isCheckDue(9000));

  lease.beginCheck(9000);
  assert.equal(lease.expiresAt, 9000 + GRACE_TIMEOUT);
  assert.equal(lease.left(9000), 0);
  assert(!lease.isCheckDue(9100));

  lease.confirm(9000, 3000, 9100);
  assert.equal(lease.left(9100), 2900);
  assert(!lease.isChecking);
});

test("a lease that was about to expire gets no late check", () => {
  assert(!heldLease(MIN_TIME_LEFT).isCheckDue(9000));
});

test("a lease that is over stays over", () => {
  const lease = heldLease();

  lease.end();
  lease.confirm(1000, 3000, 1000);
  lease.start();

  assert(lease.isOver);
  assert.equal(lease.left(1000), 0);
});

test("maxHold is reached a little early, for clock drift", () => {
  const lease = heldLease();
  lease.setMaxHold(4000, 0);
  assert(!lease.hasReachedMaxHold);

  lease.confirm(1000, 2950, 1000);

  assert(lease.hasReachedMaxHold);
});
