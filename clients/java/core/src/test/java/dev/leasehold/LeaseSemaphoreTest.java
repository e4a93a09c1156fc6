package dev.leasehold;

import static java.util.concurrent.TimeUnit.SECONDS;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;
import static org.assertj.core.api.Assertions.catchThrowable;

import java.time.Duration;
import java.util.concurrent.Future;
import org.junit.jupiter.api.Test;

class LeaseSemaphoreTest extends Fixture {
  @Test
  void clientsShareThePermitsAndAnyThreadReleasesThem() throws Exception {
    LeaseSemaphore semaphore = client().getSemaphore(name);
    LeaseSemaphore remote = client().getSemaphore(name);
    assertThat(semaphore.trySetPermits(5)).isTrue();
    semaphore.acquire(3);

    assertThat(remote.trySetPermits(9)).isFalse();
    assertThat(remote.availablePermits()).isEqualTo(2);
    assertThat(remote.tryAcquire(4)).isFalse();
    assertThat(onOtherThread(() -> catchThrowable(() -> semaphore.release(2)))).isNull();

    assertThat(remote.tryAcquire(4, LIMIT, SECONDS)).isTrue();
    assertThat(remote.availablePermits()).isZero();
    remote.release(4);
    assertThat(semaphore.drainPermits()).isEqualTo(4);
  }

  @Test
  void addedPermitsAdmitAWaiter() throws Exception {
    Leasehold locks = client();
    LeaseSemaphore semaphore = locks.getSemaphore(name, 2);
    semaphore.acquire();
    semaphore.acquire();
    Future<Boolean> waiter = spawn(() -> semaphore.tryAcquire(LIMIT, SECONDS));
    untilWaiters(locks, 1);

    semaphore.addPermits(1);

    assertThat(result(waiter)).isTrue();
    semaphore.addPermits(-1);
    assertThat(semaphore.availablePermits()).isEqualTo(-1);
    semaphore.release(3);
    assertThat(semaphore.availablePermits()).isEqualTo(2);
  }

  @Test
  void aPermitFromTheQueuePassesEachCheckUntilItIsRenewed() throws Exception {
    LockOptions options = DEFAULTS.permits(1, 2).ttl(Duration.ofMinutes(10));
    Leasehold locks = client();
    Hold all = client().acquire(name, options.permits(2, 2));
    Future<Hold> waiter = spawn(() -> locks.acquire(name, options));
    untilWaiters(locks, 1);

    // After a short wait, the permit starts with a lease of a few seconds.
    all.release();
    Hold permit = result(waiter);

    until(() -> {
      permit.check();
      return permit.remaining().toMinutes() >= 5;
    });
    permit.release();
  }

  @Test
  void misuseCreatesNoPermit() throws Exception {
    LeaseSemaphore semaphore = client().getSemaphore(name);

    assertThatThrownBy(semaphore::acquire).hasMessageContaining("trySetPermits");
    semaphore.trySetPermits(2);
    assertThatThrownBy(semaphore::release).hasMessageContaining("this client holds 0");
    assertThatThrownBy(() -> semaphore.acquire(3)).hasMessageContaining("3 of 2 permits");

    assertThat(semaphore.availablePermits()).isEqualTo(2);
  }
}
