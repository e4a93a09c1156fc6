// What only this client's lease has. lease-cases.test.mjs plays the cases that all clients share.

import assert from "node:assert/strict";
import { test } from "node:test";
import { FIRST_RENEWAL_TIMEOUT, GRACE_TIMEOUT, Lease, MIN_TIME_LEFT } from "../dist/lease.js";

/** Returns a lease that was granted at time 0. */
function heldLease(validFor = 3000) {
  const lease = new Lease();
  lease.confirm(0, validFor, 0);
  lease.start();
  return lease;
}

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

test("a permit waits only for a first renewal that would suffice", () => {
  const permit = (validFor, maxHold = Infinity) => {
    const lease = heldLease(validFor);
    lease.setPermit(0, 60_000);
    lease.setMaxHold(maxHold, 0);
    return lease;
  };

  assert(permit(6000).needsFirstRenewal(10_000, 100));

  assert(!permit(6000).needsFirstRenewal(1000, 100));
  assert(!permit(6000).needsFirstRenewal(60_000, 100));
  assert(!permit(6000).needsFirstRenewal(10_000, FIRST_RENEWAL_TIMEOUT));
  assert(!permit(6000, 8000).needsFirstRenewal(10_000, 100));
  assert(!permit(59_000).needsFirstRenewal(59_500, 100));
  assert(!heldLease(6000).needsFirstRenewal(10_000, 100));
});
