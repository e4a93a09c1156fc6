package dev.leasehold;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import dev.leasehold.testkit.RedisServer;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.CopyOnWriteArrayList;
import org.junit.jupiter.api.Test;

/** A lock that one client detaches and another resumes. */
class DetachTest extends Fixture {
  private static final Duration HOUR = Duration.ofHours(1);

  @Test
  void aDetachedLockOutlivesItsScopeAndItsClient() throws Exception {
    Leasehold producer = client();
    Leasehold worker = client();
    Hold first = producer.acquireAll(List.of(name, name + "b"), DEFAULTS);
    String ticket;
    try (first) {
      ticket = first.detach(HOUR);
      assertThat(first.isHeld()).isFalse();
    }
    producer.close();
    assertThat(worker.tryAcquire(name)).isEmpty();

    try (Hold resumed = worker.resume(" \"" + ticket + "\"\r\n")) {
      resumed.check();
      assertThat(resumed.name()).isEqualTo(name);
      assertThat(resumed.tokens())
          .containsOnlyKeys(first.tokens().keySet())
          .allSatisfy((lock, token) -> assertThat(token).isGreaterThan(first.tokens().get(lock)));
    }

    assertThat(worker.tryAcquire(name + "b")).isPresent();
    assertThatThrownBy(() -> first.detach(HOUR)).isInstanceOf(LockLostException.class);
  }

  @Test
  void aStaleTicketDoesNotAffectALaterHolder() throws Exception {
    Leasehold locks = client();
    String ticket = locks.withLock(name, DEFAULTS, hold -> hold.detach(HOUR));
    locks.resume(ticket).release();
    Hold later = client().acquire(name);

    assertThatThrownBy(() -> locks.resume(ticket)).isInstanceOf(LockLostException.class);
    assertThatThrownBy(() -> locks.resume("garbage")).isInstanceOf(InvalidRequestException.class);

    assertThat(locks.tryAcquire(name)).isEmpty();
    later.release();
  }

  @Test
  void aThreadDetachesALockOnlyIfItHasEnteredItOnce() throws Exception {
    Leasehold locks = client();
    LeaseLock lock = locks.getLock(name);
    lock.lock();
    lock.lock();
    Hold hold = lock.currentHold().orElseThrow();

    assertThatThrownBy(() -> hold.detach(HOUR)).hasMessageContaining("more than once");
    lock.unlock();
    assertThatThrownBy(() -> hold.detach(Duration.ZERO))
        .isInstanceOf(InvalidRequestException.class);
    String ticket = hold.detach(HOUR);

    assertThat(lock.isHeldByCurrentThread()).isFalse();
    assertThat(lock.tryLock()).isFalse();
    lock.unlock();
    locks.resume(ticket).release();
    assertThat(lock.tryLock()).isTrue();
  }

  @Test
  void aLockThatTheStoreHasLostIsNotDetached() throws Exception {
    Hold hold = client().acquire(name);
    client().getLock(name).forceUnlock();

    assertThatThrownBy(() -> hold.detach(HOUR)).isInstanceOf(LockLostException.class);

    assertThat(result(lossOf(hold)).name()).isEqualTo(name);
  }

  @Test
  void listenersSeeTwoHolds() throws Exception {
    Leasehold locks = client("memory:");
    List<String> events = new CopyOnWriteArrayList<>();
    locks.addListener(
        new LockListener() {
          @Override
          public void onAcquired(String lock, Duration waited) {
            events.add("+" + lock);
          }

          @Override
          public void onReleased(String lock, Duration held) {
            events.add("-" + lock);
          }
        });

    locks.resume(locks.acquire(name).detach(HOUR)).release();

    assertThat(events).containsExactly("+" + name, "-" + name, "+" + name, "-" + name);
  }

  @Test
  void withAFallbackTheHoldStaysHeld() throws Exception {
    Leasehold locks =
        closing(
            Leasehold.builder()
                .url(closing(RedisServer.start()).url())
                .fallback("local-unsafe")
                .program(PROGRAM)
                .build());
    Hold hold = locks.acquire(name);
    String ticket = client().acquire(name).detach(HOUR);

    assertThatThrownBy(() -> hold.detach(HOUR)).isInstanceOf(UnsupportedRequestException.class);
    assertThatThrownBy(() -> locks.resume(ticket)).isInstanceOf(UnsupportedRequestException.class);

    hold.check();
    hold.release();
  }
}
