package compatibility;

import static java.time.Duration.ZERO;
import static java.time.Duration.ofMinutes;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import dev.leasehold.ClaimInfo;
import dev.leasehold.InvalidRequestException;
import dev.leasehold.LeaseholdException;
import dev.leasehold.LockBusyException;
import dev.leasehold.LockInfo;
import dev.leasehold.LockListener;
import dev.leasehold.LockLostException;
import dev.leasehold.LockOptions;
import dev.leasehold.LossReason;
import dev.leasehold.PermissionDeniedException;
import dev.leasehold.UnavailableException;
import dev.leasehold.UnsupportedRequestException;
import java.time.Instant;
import java.util.List;
import java.util.function.Consumer;
import org.junit.jupiter.api.Test;

/** Options, errors and other values. */
class ValuesTest extends Fixture {
  @Test
  void optionsHaveGetters() {
    Consumer<LockLostException> onLost = loss -> {};
    LockOptions options =
        DEFAULTS
            .timeout(ofMinutes(1))
            .lease(ofMinutes(2))
            .ttl(ofMinutes(3))
            .silence(ofMinutes(4))
            .minHold(ofMinutes(5))
            .lockDelay(ofMinutes(6))
            .replicas(1)
            .label("mine")
            .onLost(onLost)
            .interruptOnLoss();

    assertThat(options.getTimeout()).contains(ofMinutes(1));
    assertThat(options.getLease()).contains(ofMinutes(2));
    assertThat(options.getTtl()).contains(ofMinutes(3));
    assertThat(options.getSilence()).contains(ofMinutes(4));
    assertThat(options.getMinHold()).isEqualTo(ofMinutes(5));
    assertThat(options.getLockDelay()).isEqualTo(ofMinutes(6));
    assertThat(options.getReplicas()).isOne();
    assertThat(options.getLabel()).contains("mine");
    assertThat(options.getOnLost()).containsSame(onLost);
    assertThat(options.isInterruptOnLoss()).isTrue();
    assertThat(List.of(options.isFsync(), options.isRead(), options.isWrite())).containsOnly(false);
    assertThat(List.of(options.getPermits(), options.getCapacity())).containsExactly(0, 0);
  }

  @Test
  void optionsAreValues() {
    LockOptions options = DEFAULTS.label("mine");

    assertThat(options).isEqualTo(DEFAULTS.label("mine")).isNotEqualTo(DEFAULTS);
    assertThat(options).hasSameHashCodeAs(DEFAULTS.label("mine"));
    assertThat(options.toString()).contains("mine");
  }

  @Test
  void errorsAndValuesKeepTheirTypesAndNames() {
    assertThatThrownBy(() -> locks.tryAcquire("")).isInstanceOf(InvalidRequestException.class);
    assertThatThrownBy(() -> locks.acquire("a", DEFAULTS.fsync().replicas(1)))
        .isInstanceOf(LeaseholdException.class);
    assertThat(
            List.<LeaseholdException>of(
                new LeaseholdException("why"),
                new InvalidRequestException("why"),
                new LockBusyException("why"),
                new PermissionDeniedException("why"),
                new UnavailableException("why"),
                new UnsupportedRequestException("why"),
                new LockLostException("a", LossReason.OTHER, "why", Instant.EPOCH)))
        .allMatch(error -> error.getMessage().endsWith("why"));
    assertThat(List.of(LossReason.values()))
        .map(Enum::name)
        .startsWith(
            "LEASE_ENDED EXPIRED REVOKED STORE STOPPED AGENT CLOSED RELEASED OTHER".split(" "));
    assertThat(List.of(LockListener.Failure.values()))
        .map(Enum::name)
        .startsWith(
            "HELD TIMEOUT CANCELLED UNAVAILABLE CONFIG PERMISSION UNSUPPORTED OTHER".split(" "));
    ClaimInfo claim = new ClaimInfo(1L, "live", ZERO, ZERO, 1, "host", 2L, "program", "label");
    assertThat(new LockInfo("a", List.of(claim), List.of(), 0).holders()).containsExactly(claim);
  }

  @Test
  void silenceIsAReasonForALoss() {
    assertThat(LossReason.valueOf("SILENCE")).isEqualTo(LossReason.SILENCE);
  }
}
