package compatibility;

import static java.time.Duration.ZERO;
import static java.time.Duration.ofHours;
import static org.assertj.core.api.Assertions.assertThat;

import dev.leasehold.migration.MigrationLock;
import dev.leasehold.shedlock.LeaseholdLockProvider;
import java.time.Instant;
import java.util.concurrent.locks.Lock;
import java.util.concurrent.locks.ReentrantLock;
import net.javacrumbs.shedlock.core.ExtensibleLockProvider;
import net.javacrumbs.shedlock.core.LockConfiguration;
import net.javacrumbs.shedlock.core.SimpleLock;
import org.junit.jupiter.api.Test;

/** The migration lock and the ShedLock provider. */
class AdaptersTest extends Fixture {
  @Test
  void aMigrationLockTakesBothLocks() {
    ReentrantLock old = new ReentrantLock();
    Lock both = new MigrationLock(old, locks.getLock("a"));

    both.lock();
    assertThat(old.isLocked() && locks.getLock("a").isLocked()).isTrue();
    both.unlock();

    assertThat(old.isLocked() || locks.getLock("a").isLocked()).isFalse();
  }

  @Test
  void theShedLockProviderLocksExtendsAndCoolsDown() {
    ExtensibleLockProvider plain = new LeaseholdLockProvider(locks);
    ExtensibleLockProvider labelled =
        new LeaseholdLockProvider(locks, options -> options.label("nightly"));
    LockConfiguration job = new LockConfiguration(Instant.now(), "job", ofHours(1), ZERO);

    plain.lock(job).orElseThrow().unlock();
    SimpleLock lock = labelled.lock(job).orElseThrow();
    assertThat(plain.lock(job)).isEmpty();
    assertThat(locks.inspect("job").holders().get(0).label()).isEqualTo("nightly");
    lock.extend(ofHours(2), ofHours(1)).orElseThrow().unlock();

    assertThat(plain.lock(job)).isEmpty();
  }
}
