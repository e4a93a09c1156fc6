package compatibility;

import static java.time.Duration.ofHours;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import dev.leasehold.Hold;
import dev.leasehold.InvalidRequestException;
import dev.leasehold.Leasehold;
import dev.leasehold.LockLostException;
import org.junit.jupiter.api.Test;

/** Detached locks and their tickets. */
class TicketsTest extends Fixture {
  /** A ticket as a job queue may keep it across upgrades, for a lock that no longer exists. */
  private static final String STORED_TICKET =
      "lh1.W1tbIm9yZGVyOjciLCI0Mzc3MDcxMjc3MWZmOTg4MGUyNjAwZGZkZjQ3MWE5"
          + "YSIsMTc5ODQyMTQ3Njg0MTE4Nl1dLHsidSI6IjM5ZGQwMzU1In1d.a55a3081";

  @Test
  void aDetachedLockIsResumedByAnotherClient() throws Exception {
    Hold first = locks.acquire("detached");
    String ticket = first.detach(ofHours(1));
    assertThat(ticket).startsWith("lh1.");

    try (Leasehold worker = Leasehold.connect("memory:")) {
      assertThat(worker.tryAcquire("detached")).isEmpty();
      try (Hold second = worker.resume(ticket)) {
        assertThat(second.name()).isEqualTo("detached");
        assertThat(second.token()).isGreaterThan(first.token());
      }
    }

    assertThat(locks.tryAcquire("detached")).isPresent();
  }

  @Test
  void aStoredTicketIsUnderstood() {
    assertThatThrownBy(() -> locks.resume(STORED_TICKET)).isInstanceOf(LockLostException.class);
    assertThatThrownBy(() -> locks.resume(STORED_TICKET + "0"))
        .isInstanceOf(InvalidRequestException.class);
  }
}
