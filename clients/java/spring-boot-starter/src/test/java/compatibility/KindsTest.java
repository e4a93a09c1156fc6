package compatibility;

import static java.time.Duration.ofMinutes;
import static java.util.concurrent.CompletableFuture.completedFuture;
import static java.util.concurrent.TimeUnit.MINUTES;
import static org.assertj.core.api.Assertions.assertThat;

import dev.leasehold.ClaimInfo;
import dev.leasehold.Election;
import dev.leasehold.Hold;
import dev.leasehold.LeaseLock;
import dev.leasehold.LeaseReadWriteLock;
import dev.leasehold.LeaseSemaphore;
import dev.leasehold.LockInfo;
import dev.leasehold.LockPool;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.LinkedBlockingQueue;
import org.junit.jupiter.api.Test;

/** Read-write locks, sets of locks, semaphores, pools and elections. */
class KindsTest extends Fixture {
  @Test
  void readWriteAndMultiLocksExcludeOthers() throws Exception {
    LeaseReadWriteLock table = locks.getReadWriteLock("table");
    table.writeLock().lock();
    locks.getReadWriteLock("table", DEFAULTS).readLock().lock();
    assertThat(locks.tryAcquire("table", DEFAULTS.read())).isEmpty();
    table.writeLock().unlock();
    locks.acquire("table", DEFAULTS.read()).release();
    assertThat(locks.tryAcquire("table", DEFAULTS.write())).isEmpty();
    assertThat(table.writeLock().tryLock()).isFalse();
    table.readLock().unlock();

    LeaseLock both = locks.getMultiLock(locks.getLock("b"), locks.getLock("a"));
    both.lock();
    assertThat(locks.list()).map(LockInfo::name).containsExactly("a", "b");
    both.unlock();
    try (Hold all = locks.acquireAll(List.of("b", "a"), DEFAULTS)) {
      assertThat(all.tokens()).containsOnlyKeys("a", "b");
      assertThat(both.tryLock()).isFalse();
    }
  }

  @Test
  void aSemaphoreCountsPermits() throws Exception {
    LeaseSemaphore pool = locks.getSemaphore("pool");
    assertThat(pool.getName()).isEqualTo("pool");
    assertThat(pool.trySetPermits(12)).isTrue();
    pool.acquire();
    pool.acquire(2);
    assertThat(pool.tryAcquire() && pool.tryAcquire(1) && pool.tryAcquire(ofMinutes(1))).isTrue();
    assertThat(pool.tryAcquire(1, MINUTES) && pool.tryAcquire(1, 1, MINUTES)).isTrue();
    assertThat(pool.tryAcquire(1, ofMinutes(1))).isTrue();
    pool.addPermits(1);

    assertThat(locks.getSemaphore("pool", 13).availablePermits()).isEqualTo(4);
    assertThat(locks.getSemaphore("pool", 13, DEFAULTS).drainPermits()).isEqualTo(4);
    assertThat(locks.tryAcquire("pool", DEFAULTS.permits(1, 13))).isEmpty();
    pool.release(12);
    pool.release();
    assertThat(pool.availablePermits()).isEqualTo(13);
  }

  @Test
  void aPoolGrantsEachMemberOnce() throws Exception {
    LockPool colors = locks.getPool("color", List.of("red"));
    assertThat(colors.getName()).isEqualTo("color");
    assertThat(colors.getMembers()).containsExactly("red");
    assertThat(colors.withLock(Hold::member)).contains("red");
    assertThat(colors.withLockAsync(hold -> completedFuture(hold.name())).get())
        .isEqualTo("color:red");
    colors.acquire();
    assertThat(locks.getPool("color", List.of("red"), DEFAULTS).tryAcquire()).isEmpty();

    assertThat(locks.getPool("gpu", 1).acquireAsync().get().name()).isEqualTo("gpu:0");
    assertThat(locks.getPool("gpu", 1, DEFAULTS).tryAcquireAsync().get()).isEmpty();
    assertThat(locks.getPool("cpu", 2).several(2).withLock(Hold::members)).contains("0", "1");
  }

  @Test
  void anElectionHasOneLeader() throws Exception {
    BlockingQueue<String> events = new LinkedBlockingQueue<>();
    BlockingQueue<Optional<String>> leaders = new LinkedBlockingQueue<>();
    Election election = locks.getElection("a", DEFAULTS.label("me"));
    Election.Listener listener =
        new Election.Listener() {
          @Override
          public void onElected(Hold term) {
            events.add("elected " + term.name());
          }

          @Override
          public void onDeposed() {
            events.add("deposed");
          }
        };

    try (Election.Registration candidacy = election.campaign(listener)) {
      assertThat(events.take()).isEqualTo("elected " + election.getName());
      assertThat(election.leader().map(ClaimInfo::label)).contains("me");
      try (Election.Registration watch =
          election.watch(leader -> leaders.add(leader.map(ClaimInfo::label)))) {
        assertThat(leaders.take()).contains("me");
      }
    }

    assertThat(events).containsExactly("deposed");
    locks.getElection("a").lead().release();
  }
}
