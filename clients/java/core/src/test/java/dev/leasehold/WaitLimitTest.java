package dev.leasehold;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import dev.leasehold.internal.TransactionHook;
import java.time.Duration;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.Future;
import org.junit.jupiter.api.Test;

/** A wait without a timeout ends if its transaction may be blocking the lock's holder. */
class WaitLimitTest extends Fixture {
  /** Stands in for the starter, whose limit is too long for a test. */
  private record Transactions(boolean hasRows, CountDownLatch asked) implements TransactionHook {
    Transactions(boolean hasRows) {
      this(hasRows, new CountDownLatch(1));
    }

    @Override
    public boolean isByHand() {
      return true;
    }

    @Override
    public Section begin(Hold hold, boolean isNew) {
      return new Section() {
        @Override
        public void end(Keeper keeper) {
          if (hasRows) {
            keeper.keep();
          }
        }
      };
    }

    @Override
    public Duration waitLimit() {
      return Duration.ofMillis(50);
    }

    @Override
    public boolean mayBlockOthers() {
      asked.countDown();
      return hasRows;
    }
  }

  @Test
  void aTransactionWithRowsLeavesTheQueue() throws Exception {
    Leasehold locks = client();
    locks.addListener(new Transactions(true));
    Hold other = client().acquire(name);

    assertThatThrownBy(() -> locks.acquire(name)).isInstanceOf(LockBusyException.class);
    assertThatThrownBy(locks.getLock(name)::lock)
        .isInstanceOf(LockBusyException.class)
        .hasMessageContaining("may be in a deadlock");

    other.release();
    until(() -> locks.inspect(name).holders().isEmpty() && locks.inspect(name).waiters().isEmpty());
  }

  @Test
  void aTransactionWithoutRowsKeepsWaiting() throws Exception {
    Leasehold locks = client();
    Transactions transactions = new Transactions(false);
    locks.addListener(transactions);
    Hold other = client().acquire(name);

    Future<Hold> waiter = spawn(() -> locks.acquire(name));
    transactions.asked().await();
    other.release();

    assertThat(result(waiter).isHeld()).isTrue();
  }

  @Test
  void aTimeoutReplacesTheLimit() throws Exception {
    Leasehold locks = client();
    locks.addListener(new Transactions(true));
    Hold other = client().acquire(name);

    Future<Hold> waiter = spawn(() -> locks.acquire(name, DEFAULTS.timeout(Duration.ofMinutes(1))));
    untilWaiters(locks, 1);
    Thread.sleep(200);
    other.release();

    assertThat(result(waiter).isHeld()).isTrue();
  }

  @Test
  void aWaitForAPermitHasNoLimit() throws Exception {
    Leasehold locks = client();
    locks.addListener(new Transactions(true));
    Hold other = client().acquire(name, DEFAULTS.permits(2, 2));

    Future<Hold> waiter = spawn(() -> locks.acquire(name, DEFAULTS.permits(1, 2)));
    untilWaiters(locks, 1);
    Thread.sleep(200);
    other.release();

    assertThat(result(waiter).isHeld()).isTrue();
  }

  @Test
  void anAsynchronousWaitForAKeptLockEnds() throws Exception {
    Leasehold locks = client();
    locks.addListener(new Transactions(true));
    locks.tryAcquire(name).orElseThrow().release();

    Future<Hold> waiter = locks.acquireAsync(name);

    assertThatThrownBy(() -> result(waiter)).hasCauseInstanceOf(LockBusyException.class);
  }
}
