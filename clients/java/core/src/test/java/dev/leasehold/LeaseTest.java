package dev.leasehold;

import static dev.leasehold.Clock.NEVER;
import static dev.leasehold.Clock.SECOND;
import static org.assertj.core.api.Assertions.assertThat;

import org.junit.jupiter.api.Test;

/** What only this client has. {@link LeaseCasesTest} plays the cases that all clients share. */
class LeaseTest {
  private static final long TTL = 30 * SECOND;

  private final Lease lease = granted();

  private static Lease granted() {
    Lease lease = new Lease();
    lease.grant(0, TTL, NEVER, 0);
    return lease;
  }

  @Test
  void theDeadlineCountsFromTheRequestAndTheEndFromTheGrant() {
    Lease late = new Lease();
    assertThat(late.isWaiting()).isTrue();

    late.grant(SECOND, TTL, 60 * SECOND, 5 * SECOND);

    assertThat(late.isHeld()).isTrue();
    assertThat(late.deadline()).isEqualTo(31 * SECOND);
    assertThat(late.maxHoldEnd()).isEqualTo(65 * SECOND);
  }

  @Test
  void supervisionLastsFromItsStartToTheRelease() {
    assertThat(lease.needsSupervision()).isFalse();

    lease.startSupervision();
    assertThat(lease.needsSupervision()).isTrue();

    lease.release();
    assertThat(lease.needsSupervision()).isFalse();
  }

  @Test
  void aRejectedRequestJustBeforeTheDeadlineKeepsTheGracePeriod() {
    lease.finishCheck(lease.startCheck());
    lease.retryCheckLater(TTL - SECOND / 2, /* hasTimedOut= */ false);

    assertThat(lease.mayRecover(TTL)).isTrue();
  }

  @Test
  void aConfirmationAfterATimeoutRestoresTheGracePeriod() {
    lease.finishCheck(lease.startCheck());
    lease.retryCheckLater(TTL - SECOND / 2, /* hasTimedOut= */ true);

    lease.confirm(TTL - SECOND / 4, TTL, TTL - SECOND / 4);

    assertThat(lease.mayRecover(3 * TTL)).isTrue();
  }

  @Test
  void anEarlierEndCountsAtOnceAndVoidsEarlierChecks() {
    int earlier = lease.startCheck();

    lease.setMaxHold(SECOND, SECOND);

    assertThat(lease.deadline()).isEqualTo(2 * SECOND);
    assertThat(lease.finishCheck(earlier)).isFalse();
    assertThat(lease.finishCheck(lease.startCheck())).isTrue();
  }

  @Test
  void aDeadlineCloseToTheEndGetsNoGracePeriod() {
    lease.setMaxHold(TTL + Lease.MAX_HOLD_TOLERANCE, 0);

    assertThat(lease.mayRecover(TTL)).isFalse();
    assertThat(lease.hasReachedMaxHold(TTL)).isTrue();
  }

  @Test
  void aLossIsFinal() {
    int check = lease.startCheck();

    assertThat(lease.lose()).isTrue();
    assertThat(lease.finishCheck(check)).isFalse();
    assertThat(lease.isReleased()).isFalse();

    lease.release();
    assertThat(lease.isLost()).isTrue();
    assertThat(lease.isReleased()).isTrue();
  }

  @Test
  void afterAReleaseOnlyItsResponseCanLoseTheHold() {
    lease.release();
    assertThat(lease.lose()).isFalse();

    lease.loseAtRelease();
    assertThat(lease.isLost()).isTrue();
    assertThat(lease.isReleased()).isTrue();
  }
}
