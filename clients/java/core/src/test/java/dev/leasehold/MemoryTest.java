package dev.leasehold;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import java.time.Duration;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import org.junit.jupiter.api.Test;

/** Several clients of one {@code memory:} store in a JVM. */
class MemoryTest extends Fixture {
  private static final LockOptions LONG_WAIT = DEFAULTS.timeout(Duration.ofSeconds(LIMIT));

  private final String url = "memory:test-" + name;

  private Leasehold labelled(String store, String label) {
    return closing(
        Leasehold.builder().url(store).label(label).noFallback().program(PROGRAM).build());
  }

  @Test
  void clientsExcludeEachOtherAndKeepTheirLabels() throws Exception {
    Hold hold = labelled("memory:", "first").acquire(name);
    Leasehold second = labelled(" Memory: ", "second");

    assertThat(second.tryAcquire(name)).isEmpty();
    assertThat(second.inspect(name).holders())
        .extracting(ClaimInfo::label)
        .containsExactly("first");
    CompletableFuture<Hold> waiter = second.acquireAsync(name);
    untilWaiters(second, 1);
    hold.release();
    assertThat(result(waiter).token()).isGreaterThan(hold.token());
  }

  @Test
  void closingAClientEndsOnlyItsOwnHoldsAndWaits() throws Exception {
    Leasehold first = labelled(url, "first");
    Leasehold second = labelled(url, "second");
    Hold own = first.acquire("own");
    Hold delayed =
        first.acquire("delayed", DEFAULTS.ttl(SHORT_LEASE).lockDelay(Duration.ofHours(1)));
    Hold kept = second.acquire(name);
    first.acquireAsync(name);
    untilWaiters(second, 1);

    first.close();

    assertThatThrownBy(own::release).isInstanceOf(LockLostException.class);
    assertThatThrownBy(delayed::release).isInstanceOf(LockLostException.class);
    second.acquire("own", LONG_WAIT);
    untilWaiters(second, 0);
    until(() -> second.inspect("delayed").holders().get(0).state().equals("cooldown"));
    assertThat(client(url).tryAcquire(name)).isEmpty();
    kept.release();
  }

  @Test
  void aLossReachesTheClientOfItsHold() throws Exception {
    Hold hold = client(url).acquire(name, DEFAULTS.ttl(SHORT_LEASE));

    client(url).getLock(name).forceUnlock();

    assertThat(result(lossOf(hold)).reason()).isEqualTo(LossReason.REVOKED);
  }

  @Test
  void theStoreEndsWithItsLastClient() throws Exception {
    Leasehold first = client(url);
    first.acquire(name, DEFAULTS.minHold(Duration.ofHours(1))).release();
    first.acquire("unreleased", DEFAULTS.ttl(Duration.ofHours(1)));

    first.close();

    assertThat(client(url).acquireAll(List.of(name, "unreleased"), LONG_WAIT).isHeld()).isTrue();
  }
}
