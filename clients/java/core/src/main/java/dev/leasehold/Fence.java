package dev.leasehold;

import java.time.Instant;
import java.time.temporal.ChronoUnit;

/**
 * The token of one lock, with which a resource rejects stale holders.
 *
 * @param name the lock
 * @param token its fencing token
 * @param claim distinguishes equal tokens, which a store that lost its data may issue
 * @see Hold#fence
 */
public record Fence(String name, long token, String claim) {
  /** Returns the exception for a holder that a resource has rejected. */
  LockLostException rejection(Throwable cause) {
    String why =
        "a newer holder has written. If every holder fails like this,"
            + " see \"Resetting fences\" in the fencing guide";

    Instant now = Instant.now().truncatedTo(ChronoUnit.MILLIS);
    LockLostException stale = new LockLostException(name, LossReason.STALE, why, now);
    stale.initCause(cause);
    return stale;
  }
}
