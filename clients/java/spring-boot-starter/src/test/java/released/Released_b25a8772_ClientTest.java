package released;

import static java.time.Duration.ZERO;
import static java.time.Duration.ofHours;
import static java.time.Duration.ofMillis;
import static java.time.Duration.ofMinutes;
import static java.util.concurrent.TimeUnit.HOURS;
import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static java.util.concurrent.TimeUnit.MINUTES;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import dev.leasehold.ClaimInfo;
import dev.leasehold.Election;
import dev.leasehold.Hold;
import dev.leasehold.InvalidRequestException;
import dev.leasehold.LeaseLock;
import dev.leasehold.LeaseReadWriteLock;
import dev.leasehold.LeaseSemaphore;
import dev.leasehold.Leasehold;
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
import dev.leasehold.migration.MigrationLock;
import dev.leasehold.shedlock.LeaseholdLockProvider;
import java.nio.file.Path;
import java.time.Duration;
import java.time.Instant;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.locks.Lock;
import java.util.concurrent.locks.ReentrantLock;
import net.javacrumbs.shedlock.core.ExtensibleLockProvider;
import net.javacrumbs.shedlock.core.LockConfiguration;
import net.javacrumbs.shedlock.core.SimpleLock;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

/**
 * Uses what the client, the migration lock and the ShedLock provider of 0.2.0 offered, from outside
 * their packages. Never remove or weaken an assertion.
 */
class Released_b25a8772_ClientTest {
  private static final LockOptions DEFAULTS = LockOptions.defaults();
  private static final Path PROGRAM = Path.of(System.getenv("LEASEHOLD_PROGRAM"));

  private final Leasehold locks = Leasehold.connect("memory:");

  @BeforeEach
  void connect() {
    locks.ping(ofMinutes(2));
  }

  @AfterEach
  void close() {
    locks.close();
  }

  @Test
  void clientsOfOneStoreExcludeEachOther(@TempDir Path directory) throws Exception {
    Leasehold.Builder builder =
        Leasehold.builder().url("sqlite:" + directory.resolve("locks.db")).program(PROGRAM);
    Leasehold first = builder.label("first").noFallback().build();
    try (Leasehold second = builder.label("second").build()) {
      Hold hold = first.acquire("a", DEFAULTS.timeout(ofMinutes(2)));
      second.ping(ofMinutes(2));
      assertThat(second.tryAcquire("a")).isEmpty();
      assertThat(second.inspect("a").holders().get(0).label()).isEqualTo("first");

      first.closeWhenIdle();
      assertThatThrownBy(() -> first.acquire("b")).isInstanceOf(IllegalStateException.class);
      hold.check();
      first.shutdown();

      assertThat(lossOf(hold).reason()).isEqualTo(LossReason.CLOSED);
      assertThat(second.acquire("a").token()).isGreaterThan(hold.token());
    }
    Leasehold.connect().close();
    Leasehold.builder().url("redis://127.0.0.1:1").fallback("local-unsafe").build().close();
    try (Leasehold shared = Leasehold.builder().agent(directory.resolve("none")).build()) {
      assertThatThrownBy(() -> shared.tryAcquire("a")).isInstanceOf(UnavailableException.class);
    }
  }

  @Test
  void aLockIsReentrantAndBelongsToItsThread() throws Exception {
    LeaseLock lock = locks.getLock("a");
    lock.lock();
    lock.lock(1, HOURS);
    lock.lockInterruptibly();
    lock.lockInterruptibly(1, HOURS);
    assertThat(lock.tryLock() && lock.tryLock(1, MINUTES) && lock.tryLock(1, 1, HOURS)).isTrue();

    assertThat(lock.getName()).isEqualTo("a");
    assertThat(locks.getFairLock("a").getHoldCount()).isEqualTo(7);
    assertThat(lock.isLocked() && lock.isHeldByCurrentThread()).isTrue();
    assertThat(lock.isHeldByThread(Thread.currentThread().getId())).isTrue();
    assertThat(lock.getToken()).isEqualTo(lock.currentHold().orElseThrow().token());
    assertThat(lock.remainTimeToLive()).isBetween(1L, 30_000L);
    assertThat(CompletableFuture.supplyAsync(lock::tryLock).get()).isFalse();
    assertThatThrownBy(lock::newCondition).isInstanceOf(UnsupportedOperationException.class);
    for (int i = 0; i < 7; i++) {
      lock.unlock();
    }
    assertThat(lock.remainTimeToLive()).isEqualTo(-2);
    assertThatThrownBy(lock::unlock).isInstanceOf(IllegalMonitorStateException.class);
  }

  @Test
  void aLossInterruptsAndNotifiesTheHolder() throws Exception {
    CompletableFuture<LockLostException> loss = new CompletableFuture<>();
    LockOptions options = DEFAULTS.lease(ofMillis(3000)).onLost(loss::complete).interruptOnLoss();
    LeaseLock lock = locks.getLock("a", options);
    lock.lock();

    assertThatThrownBy(() -> HOURS.sleep(1)).isInstanceOf(InterruptedException.class);

    assertThat(loss.get().name()).isEqualTo("a");
    assertThat(loss.get().reason()).isEqualTo(LossReason.LEASE_ENDED);
    assertThat(loss.get().time()).isBeforeOrEqualTo(Instant.now());
    assertThatThrownBy(lock::unlock)
        .isInstanceOf(IllegalMonitorStateException.class)
        .hasCauseInstanceOf(LockLostException.class);
  }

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
  void aHoldIsCheckedExtendedAndReleased() throws Exception {
    LockOptions options =
        DEFAULTS.ttl(ofHours(1)).minHold(ofHours(1)).lockDelay(ZERO).replicas(0).label("report");
    Hold hold = locks.acquire("a", options);
    hold.check();
    hold.extend(ofMinutes(10));
    assertThat(hold.name()).isEqualTo("a");
    assertThat(hold.remaining()).isBetween(ofMinutes(5), ofMinutes(10));
    assertThatThrownBy(() -> locks.acquire("a", DEFAULTS.timeout(ZERO)))
        .isInstanceOf(LockBusyException.class);
    assertThat(locks.tryAcquireAsync("a", DEFAULTS).get()).isEmpty();
    CompletableFuture<Hold> next = locks.acquireAsync("a");
    while (locks.inspect("a").waiters().isEmpty()) {
      MILLISECONDS.sleep(10);
    }
    LockInfo info = locks.inspect("a");
    ClaimInfo claim = info.holders().get(0);
    assertThat(List.of(info.permits(), claim.permits())).containsExactly(0, 1);
    assertThat(List.of(claim.state(), claim.label())).containsExactly("live", "report");
    assertThat(claim.token()).isEqualTo(hold.token());
    assertThat(claim.pid()).isEqualTo(ProcessHandle.current().pid());
    assertThat(List.of(claim.since(), claim.leaseLeft(), claim.host(), claim.program())).hasSize(4);

    hold.setMinHold(ZERO);
    hold.releaseAsync().get();

    assertThat(hold.isHeld()).isFalse();
    next.get().close();
    locks.acquireAsync("a", DEFAULTS.lease(ofHours(1))).get().letExpire();
    assertThat(locks.tryAcquire("a")).isEmpty();
  }

  @Test
  void aListenerSeesEachEvent() throws Exception {
    BlockingQueue<String> events = new LinkedBlockingQueue<>();
    LockListener listener =
        new LockListener() {
          @Override
          public void onAttempt(String name) {
            events.add("attempt");
          }

          @Override
          public void onAcquired(String name, Duration waited) {
            events.add("acquired");
          }

          @Override
          public void onFailed(String name, Failure failure, Duration waited) {
            events.add(failure.name());
          }

          @Override
          public void onReleased(String name, Duration held) {
            events.add("released");
          }

          @Override
          public void onLost(String name, LossReason reason, Duration held) {
            events.add(reason.name());
          }
        };
    locks.addListener(listener);

    locks.acquire("a").release();
    Hold hold = locks.acquire("a");
    locks.tryAcquire("a");
    assertThat(locks.getLock("a").forceUnlock()).isTrue();

    for (String event :
        "attempt acquired released attempt acquired attempt HELD REVOKED".split(" ")) {
      assertThat(events.take()).isEqualTo(event);
    }
    assertThatThrownBy(hold::release).isInstanceOf(LockLostException.class);
    locks.removeListener(listener);
    locks.acquire("b").release();
    assertThat(events).isEmpty();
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
    ExtensibleLockProvider labelled = new LeaseholdLockProvider(locks, it -> it.label("nightly"));
    LockConfiguration job = new LockConfiguration(Instant.now(), "job", ofHours(1), ZERO);

    plain.lock(job).orElseThrow().unlock();
    SimpleLock lock = labelled.lock(job).orElseThrow();
    assertThat(plain.lock(job)).isEmpty();
    assertThat(locks.inspect("job").holders().get(0).label()).isEqualTo("nightly");
    lock.extend(ofHours(2), ofHours(1)).orElseThrow().unlock();

    assertThat(plain.lock(job)).isEmpty();
  }

  private static LockLostException lossOf(Hold hold) throws Exception {
    CompletableFuture<LockLostException> loss = new CompletableFuture<>();
    hold.onLost(loss::complete);
    return loss.get();
  }
}
