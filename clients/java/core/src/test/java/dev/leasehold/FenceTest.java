package dev.leasehold;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import java.time.Duration;
import java.util.List;
import org.junit.jupiter.api.Test;

/** Which holds can fence. The Spring tests and the sale try the databases. */
class FenceTest extends Fixture {
  private static final Duration TICKET_TTL = Duration.ofMinutes(10);

  private static void assertCannotFence(Hold hold) {
    assertThatThrownBy(hold::fences)
        .isInstanceOf(InvalidRequestException.class)
        .hasMessageContaining("cannot fence");
  }

  @Test
  void aHolderOfAllPermitsCanFenceAlsoAfterAResume() throws Exception {
    Leasehold locks = client();

    for (LockOptions kind : List.of(DEFAULTS, DEFAULTS.write(), DEFAULTS.permits(3, 3))) {
      Hold hold = locks.acquire(name, kind);
      assertThat(hold.fences().get(name).token()).isEqualTo(hold.token());

      try (Hold resumed = locks.resume(hold.detach(TICKET_TTL))) {
        assertThat(resumed.fences().get(name).token()).isGreaterThan(hold.token());
      }
    }
  }

  @Test
  void aSharedHolderCannotFenceAlsoAfterAResume() throws Exception {
    Leasehold locks = client();

    for (LockOptions kind : List.of(DEFAULTS.read(), DEFAULTS.permits(2, 3))) {
      Hold hold = locks.acquire(name, kind);
      assertCannotFence(hold);

      try (Hold resumed = locks.resume(hold.detach(TICKET_TTL))) {
        assertCannotFence(resumed);
      }
    }
  }

  @Test
  void aDowngradedWriterCannotFence() throws Exception {
    LeaseReadWriteLock lock = client().getReadWriteLock(name);
    lock.writeLock().lock();
    lock.readLock().lock();

    lock.writeLock().unlock();

    assertCannotFence(lock.readLock().currentHold().orElseThrow());
  }
}
