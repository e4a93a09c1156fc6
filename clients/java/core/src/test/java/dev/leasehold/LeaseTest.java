package dev.leasehold;

import static dev.leasehold.Clock.MILLISECOND;
import static dev.leasehold.Clock.NEVER;
import static dev.leasehold.Clock.SECOND;
import static org.assertj.core.api.Assertions.assertThat;

import org.junit.jupiter.api.Test;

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
  void oneCheckIsDueAfterAboutAThirdOfTheTimeLeft() {
    assertThat(lease.nextSweep()).isEqualTo(10 * SECOND);
    assertThat(lease.isCheckDue(7 * SECOND)).isFalse();
    assertThat(lease.isCheckDue(8 * SECOND)).isTrue();

    lease.startCheck();

    assertThat(lease.isCheckDue(20 * SECOND)).isFalse();
    assertThat(lease.nextSweep()).isEqualTo(TTL);
  }

  @Test
  void aFailedCheckIsRetriedAfterASecond() {
    lease.finishCheck(lease.startCheck());
    lease.retryCheckLater(12 * SECOND);

    assertThat(lease.nextSweep()).isEqualTo(13 * SECOND);
  }

  @Test
  void aResponseOnlyMovesTheDeadlineForward() {
    lease.confirm(10 * SECOND, TTL, 11 * SECOND);
    lease.confirm(12 * SECOND, SECOND, 13 * SECOND);

    assertThat(lease.deadline()).isEqualTo(40 * SECOND);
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
  void aPausePastTheDeadlineGetsOneGracePeriod() {
    long now = 2 * TTL;
    assertThat(lease.mayRecover(now)).isTrue();

    lease.startCheck();
    lease.startGrace(now);

    assertThat(lease.mayRecover(now + 199 * MILLISECOND)).isTrue();
    assertThat(lease.mayRecover(now + 200 * MILLISECOND)).isFalse();
  }

  @Test
  void aCheckInFlightAtTheDeadlineGetsNoGracePeriod() {
    lease.startCheck();

    assertThat(lease.mayRecover(TTL)).isFalse();
    assertThat(lease.hasReachedMaxHold(TTL)).isFalse();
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
