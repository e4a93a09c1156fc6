package dev.leasehold;

import java.time.Duration;
import org.jspecify.annotations.Nullable;

/**
 * A holder or a waiter of a lock. A component is null if the store does not know it.
 *
 * @param token a holder's fencing token
 * @param state {@code live}, {@code detached}, {@code cooldown}, {@code revoked} or {@code
 *     unreachable}
 * @param since how long it has held or waited
 * @param leaseLeft how long the store keeps it without a renewal
 * @param permits how many permits it holds or waits for; 1 for a mutex
 * @param host the host of its client
 * @param pid the process id of its client
 * @param program the name of its client's program
 * @param label the label of the hold or of its client
 */
public record ClaimInfo(
    @Nullable Long token,
    String state,
    @Nullable Duration since,
    @Nullable Duration leaseLeft,
    int permits,
    @Nullable String host,
    @Nullable Long pid,
    @Nullable String program,
    @Nullable String label) {

  static ClaimInfo of(Message claim) {
    return new ClaimInfo(
        claim.has("token") ? claim.number("token") : null,
        claim.text("state", "live"),
        claim.has("since_ms") ? Duration.ofMillis(claim.number("since_ms")) : null,
        claim.has("lease_left_ms") ? Duration.ofMillis(claim.number("lease_left_ms")) : null,
        (int) Math.max(claim.number("permits"), 1),
        claim.text("host"),
        claim.has("pid") ? claim.number("pid") : null,
        claim.text("program"),
        claim.text("label"));
  }
}
