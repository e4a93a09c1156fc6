package dev.leasehold;

import static java.util.concurrent.TimeUnit.SECONDS;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;
import static org.assertj.core.api.Assertions.catchThrowable;

import dev.leasehold.testkit.RedisServer;
import java.io.IOException;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.List;
import java.util.Random;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Future;
import java.util.concurrent.FutureTask;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.stream.IntStream;
import java.util.stream.Stream;
import org.junit.jupiter.api.Order;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

/** Faults of the agent, of threads and of the JVM. */
@Order(2)
class FaultsTest extends Fixture {
  @TempDir Path directory;

  /** Returns a client whose agent writes its process id to a file. */
  private Leasehold tracedClient() throws Exception {
    return scriptedClient("echo $$ > \"$0.pid\"\nexec '" + PROGRAM + "' \"$@\"\n");
  }

  private Leasehold scriptedClient(String commands) throws Exception {
    return scriptedClient(directory.resolve("agent"), commands);
  }

  private long agent() throws IOException {
    return Long.parseLong(Files.readString(directory.resolve("agent.pid")).strip());
  }

  /** Returns a client whose agent speaks this version, and grants every lock. */
  private Leasehold grantingClient(int version) throws Exception {
    return scriptedClient(
        """
        while IFS=, read -r id request; do
          echo "$id"',"version":%s,"token":"1","for_ms":600000}'
        done
        """
            .formatted(version));
  }

  @Test
  void anAgentOfProtocol1IsRejected() throws Exception {
    Leasehold locks = grantingClient(1);

    assertThatThrownBy(() -> locks.acquire(name))
        .isInstanceOf(UnsupportedRequestException.class)
        .hasMessageContaining("upgrade the agent");
  }

  @Test
  void anAgentOfProtocol2IsAccepted() throws Exception {
    assertThat(grantingClient(2).acquire(name).token()).isEqualTo(1);
  }

  /** Returns a client whose agent rejects each request that matches a pattern of the shell. */
  private Leasehold rejectingClient(String pattern, String fields) throws Exception {
    return scriptedClient(
        """
        while IFS=, read -r id request; do
          case $request in
            *'"hello"'*) echo "$id"',"version":2,"detach":true}' ;;
            %s) echo "$id"',"error":"config",%s}' ;;
            *acquire*) echo "$request" > "$0.granted"; echo "$id"',"token":"1","for_ms":600000}' ;;
            *) echo "$id}" ;;
          esac
        done
        """
            .formatted(pattern, fields));
  }

  private String grantedRequest() throws IOException {
    return Files.readString(directory.resolve("agent.granted"));
  }

  @ParameterizedTest
  @ValueSource(strings = {"unknown_field", "unknown_op"})
  void aRequestOfALaterVersionIsUnsupported(String code) throws Exception {
    String fields = "\"message\":\"reworded\",\"code\":\"" + code + "\"";
    Leasehold locks = rejectingClient("*acquire*", fields);

    assertThatThrownBy(() -> locks.acquire(name))
        .isInstanceOf(UnsupportedRequestException.class)
        .hasMessageEndingWith("upgrade it (reworded)");
  }

  @Test
  void anImpliedTtlShrinksToTheLimitOfTheStore() throws Exception {
    String fields = "\"message\":\"reworded\",\"code\":\"ttl_too_long\",\"max_ttl_ms\":90500";
    Leasehold locks = rejectingClient("*'\"ttl_ms\":3600000'*", fields);

    locks.acquire(name, DEFAULTS.lease(Duration.ofHours(1)));

    assertThat(grantedRequest()).contains("\"ttl_ms\":90500");
  }

  @Test
  void anUnknownCodeKeepsTheKindOfTheError() throws Exception {
    String fields = "\"message\":\"unknown field `members`\",\"code\":\"of_a_later_agent\"";
    Leasehold locks = rejectingClient("*members*", fields);

    assertThatThrownBy(locks.getPool(name, 2)::acquire)
        .isInstanceOf(InvalidRequestException.class)
        .hasMessage("unknown field `members`");
  }

  @Test
  void aGrantWithoutAMemberIsReleased() throws Exception {
    Leasehold locks =
        scriptedClient(
            """
            sed -u 's/,"members":."0","1".//' | '%s' "$@"
            """
                .formatted(PROGRAM));

    assertThatThrownBy(locks.getPool(name, 2, DEFAULTS.minHold(Duration.ofHours(1)))::acquire)
        .isInstanceOf(UnsupportedRequestException.class)
        .hasMessageContaining("names no member");

    client().acquire(name, DEFAULTS.timeout(Duration.ofSeconds(LIMIT)));
  }

  @Test
  void anAgentThatDoesNotKnowCountIsTooOld() throws Exception {
    Leasehold locks =
        scriptedClient(
            """
            sed -u 's/"count"/"unknown"/' | '%s' "$@"
            """
                .formatted(PROGRAM));

    assertThatThrownBy(locks.getPool(name, 2).several(2)::acquire)
        .isInstanceOf(UnsupportedRequestException.class)
        .hasMessageContaining("upgrade");
  }

  @Test
  void aNewAgentFreesSeveralMembersOfAPool() throws Exception {
    LockPool pool = tracedClient().getPool(name, 2, DEFAULTS.ttl(Duration.ofHours(1))).several(2);
    Hold hold = pool.acquire();
    long killed = agent();

    Child.signal("KILL", killed);
    result(lossOf(hold));
    until(() -> ProcessHandle.of(killed).isEmpty());

    assertThatThrownBy(hold::release).isInstanceOf(LockLostException.class);
    assertThat(result(pool.acquireAsync()).members()).containsExactly("0", "1");
  }

  @Test
  void aNewAgentFreesTheMemberOfAPool() throws Exception {
    LockPool pool = tracedClient().getPool(name, 1, DEFAULTS.ttl(Duration.ofHours(1)));
    Hold hold = pool.acquire();
    long killed = agent();

    Child.signal("KILL", killed);
    result(lossOf(hold));
    until(() -> ProcessHandle.of(killed).isEmpty());

    assertThatThrownBy(hold::release).isInstanceOf(LockLostException.class);
    assertThat(result(pool.acquireAsync()).name()).isEqualTo(name + ":0");
  }

  @Test
  void aKilledAgentLosesItsHoldsAndItsWaitersMoveToANewOne() throws Exception {
    Leasehold locks = tracedClient();
    Hold hold = locks.acquire(name + "held");
    Hold rival = client().acquire(name);
    CompletableFuture<Hold> waiter = locks.acquireAsync(name);
    untilWaiters(locks, 1);

    Child.signal("KILL", agent());

    assertThat(result(lossOf(hold)).reason()).isEqualTo(LossReason.AGENT);
    rival.release();
    result(waiter).release();
  }

  @Test
  void aFailedTaskBeforeConnectingIsReportedAndRunAgain() throws Exception {
    Path file = directory.resolve("ready");
    Runnable task =
        () -> {
          if (!Files.exists(file)) {
            throw new IllegalStateException("the disk is full");
          }
        };
    Leasehold locks = closing(Leasehold.builder().url("memory:").beforeAgentConnect(task).build());

    assertThatThrownBy(() -> locks.tryAcquire(name))
        .isInstanceOf(UnavailableException.class)
        .hasMessageContaining("the disk is full");

    Files.createFile(file);
    until(() -> catchThrowable(() -> locks.acquire(name).release()) == null);
  }

  @Test
  void theReleaseOfAHoldThatWasLostWithItsAgentFreesTheLock() throws Exception {
    Leasehold locks = tracedClient();
    Leasehold rival = client();
    LockOptions options = DEFAULTS.ttl(Duration.ofHours(1));
    LeaseLock lock = locks.getLock(name, options);
    lock.lock();
    Hold both = locks.acquireAll(List.of(name + "a", name + "b"), options);
    Hold job = locks.acquire(name + "job", options);
    job.setMinHold(Duration.ofHours(2));
    long killed = agent();

    Child.signal("KILL", killed);
    result(lossOf(job));
    until(() -> ProcessHandle.of(killed).isEmpty());

    assertThat(lock.isLocked() && lock.isHeldByCurrentThread()).isFalse();
    assertThat(locks.tryAcquire(name)).as("while the work may go on").isEmpty();
    assertThatThrownBy(lock::unlock).hasCauseInstanceOf(LockLostException.class);
    assertThatThrownBy(() -> result(both.releaseAsync()))
        .hasCauseInstanceOf(LockLostException.class);
    assertThatThrownBy(job::release).isInstanceOf(LockLostException.class);
    rival.acquireAll(
        List.of(name, name + "a", name + "b"), DEFAULTS.timeout(Duration.ofSeconds(LIMIT)));
    until(() -> rival.inspect(job.name()).holders().get(0).state().equals("cooldown"));
    assertThat(rival.inspect(job.name()).holders().get(0).leaseLeft())
        .isGreaterThan(Duration.ofMinutes(110));
  }

  @Test
  void anInterruptedResumeKeepsTheLockForItsTicket() throws Exception {
    Leasehold locks = tracedClient();
    String ticket = locks.acquire(name).detach(Duration.ofHours(1));
    FutureTask<Hold> resume = new FutureTask<>(() -> locks.resume(ticket));
    Thread worker = Threads.daemon("test", resume);

    Child.signal("STOP", agent());
    worker.start();
    until(() -> worker.getState() == Thread.State.TIMED_WAITING);
    worker.interrupt();
    assertThatThrownBy(() -> result(resume)).hasCauseInstanceOf(InterruptedException.class);
    Child.signal("CONT", agent());

    assertThat(locks.tryAcquire(name)).isEmpty();
    locks.close(); // would release a hold that the agent still had
    client().resume(ticket).release();
  }

  @Test
  @Tag("long")
  void aResumeThatTimesOutKeepsTheLockAndADetachThatTimesOutReleasesIt() throws Exception {
    Leasehold locks = tracedClient();
    LockOptions options = DEFAULTS.ttl(Duration.ofHours(1));
    Hold bystander = locks.acquire(name + "held", options); // keeps the agent from being replaced
    String ticket = locks.acquire(name + "resumed").detach(Duration.ofHours(1));
    Hold hold = locks.acquire(name, options);

    Child.signal("STOP", agent());
    Future<Hold> resume = spawn(() -> locks.resume(ticket));
    assertThatThrownBy(() -> hold.detach(Duration.ofHours(1)))
        .isInstanceOf(UnavailableException.class);
    assertThatThrownBy(() -> result(resume)).hasCauseInstanceOf(UnavailableException.class);
    Child.signal("CONT", agent());

    client().acquire(name, DEFAULTS.timeout(Duration.ofSeconds(LIMIT)));
    bystander.release();
    locks.close();
    client().resume(ticket).release();
  }

  @Test
  void anInterruptDoesNotAbandonADetach() throws Exception {
    Leasehold locks = client();
    Hold hold = locks.acquire(name);

    Thread.currentThread().interrupt();
    String ticket = hold.detach(Duration.ofHours(1));

    assertThat(Thread.interrupted()).isTrue();
    locks.resume(ticket).release();
  }

  @Test
  void aFrozenAgentBlocksNoCallerAndIsReplaced() throws Exception {
    Leasehold locks = tracedClient();
    Hold hold = locks.acquire(name, DEFAULTS.ttl(Duration.ofSeconds(5)));
    long frozen = agent();

    Child.signal("STOP", frozen);
    // These requests are more than a pipe holds.
    List<CompletableFuture<Hold>> waiters =
        IntStream.range(0, 300)
            .mapToObj(i -> locks.acquireAsync(name + "x".repeat(400) + i))
            .toList();

    assertThat(result(lossOf(hold)).reason()).isEqualTo(LossReason.EXPIRED);
    for (CompletableFuture<Hold> waiter : waiters) {
      result(waiter).release();
    }
    until(() -> ProcessHandle.of(frozen).isEmpty());
  }

  @Test
  void aShorterLeaseCountsBeforeTheAgentHasResponded() throws Exception {
    Hold hold = tracedClient().acquire(name, DEFAULTS.ttl(Duration.ofHours(1)));
    Child.signal("STOP", agent());

    Future<Throwable> extension =
        spawn(() -> catchThrowable(() -> hold.extend(Duration.ofMillis(100))));

    result(lossOf(hold));
    Child.signal("CONT", agent());
    assertThat(result(extension)).isInstanceOf(LockLostException.class);
  }

  @Test
  void aDelayedCheckDoesNotShortenTheDeadline() throws Exception {
    AgentHold hold = (AgentHold) tracedClient().acquire(name, DEFAULTS.ttl(Duration.ofHours(1)));
    long earliest = Clock.now() + hold.left();
    CompletableFuture<Message> response = new CompletableFuture<>();

    Child.signal("STOP", agent());
    hold.sendCheck(response::complete);
    Thread.sleep(1000);
    Child.signal("CONT", agent());

    result(response);
    assertThat(hold.left() + Clock.now()).isGreaterThanOrEqualTo(earliest);
  }

  @Test
  void aShortTimeoutAlsoHoldsInAnOverloadedClient() throws Exception {
    // The first acquire fails. Another attempt would get "busy".
    Leasehold locks =
        scriptedClient(
            """
            result='"error":"unavailable","message":"overloaded","overloaded":true'
            while IFS=, read -r id request; do
              case $request in
                *'"hello"'*) echo "$id"',"version":2}' ;;
                *'"acquire"'*) echo "$id,$result}"; result='"busy":true' ;;
                *) echo "$id}" ;;
              esac
            done
            """);

    assertThatThrownBy(() -> locks.acquire(name, DEFAULTS.timeout(Duration.ofMillis(500))))
        .isInstanceOf(UnavailableException.class)
        .hasMessageContaining("overloaded");
  }

  @Test
  void aCancelledWaitDoesNotCountAsAResponseOfTheStore() throws Exception {
    ServerSocket silent = closing(new ServerSocket(0, 50, InetAddress.getLoopbackAddress()));
    Leasehold locks = client("redis://127.0.0.1:" + silent.getLocalPort());

    locks.acquireAsync(name).cancel(false);

    assertThatThrownBy(() -> result(locks.acquireAsync(name)))
        .hasCauseInstanceOf(UnavailableException.class);
  }

  @Test
  void aMissingBinaryOrSocketIsNamed() {
    Path missing = directory.resolve("missing");

    for (Leasehold.Builder builder :
        List.of(Leasehold.builder().program(missing), Leasehold.builder().agent(missing))) {
      assertThatThrownBy(closing(builder.url("memory:").build()).getLock(name)::tryLock)
          .isInstanceOf(UnavailableException.class)
          .hasMessageContaining(missing.toString());
    }
  }

  @ParameterizedTest
  @ValueSource(booleans = {false, true})
  void aStormOfInterruptsLeavesNothingHeldAndHarmsNoOtherHold(boolean bySocket) throws Exception {
    Leasehold locks = bySocket ? socketClient() : client();
    Hold bystander = locks.acquire(name + "other");
    LeaseLock lock = locks.getLock(name);
    AtomicInteger inside = new AtomicInteger();
    AtomicInteger grants = new AtomicInteger();
    AtomicInteger interrupts = new AtomicInteger();
    Callable<Object> work =
        () -> {
          while (grants.get() < 500 || interrupts.get() < 500) {
            try {
              lock.lockInterruptibly();
              assertThat(inside.incrementAndGet()).isOne();
              grants.incrementAndGet();
              inside.decrementAndGet();
              lock.unlock();
            } catch (InterruptedException e) {
              interrupts.incrementAndGet();
            }
          }
          return null;
        };
    List<FutureTask<Object>> tasks =
        Stream.generate(() -> new FutureTask<>(work)).limit(8).toList();
    List<Thread> threads = tasks.stream().map(task -> Threads.daemon("test", task)).toList();

    threads.forEach(Thread::start);
    for (Random random = new Random(1); threads.stream().anyMatch(Thread::isAlive); ) {
      threads.get(random.nextInt(threads.size())).interrupt();
      Thread.sleep(random.nextInt(2));
    }

    for (FutureTask<Object> task : tasks) {
      result(task);
    }
    until(() -> !lock.isLocked());
    bystander.release();
  }

  private Leasehold socketClient() throws Exception {
    Path socket = directory.resolve("socket");
    start(new ProcessBuilder(PROGRAM.toString(), "agent", "--socket", socket.toString()));
    until(() -> Files.exists(socket));
    return closing(Leasehold.builder().url(RedisServer.shared().url()).agent(socket).build());
  }

  private ProcessBuilder program(String scenario) throws Exception {
    return Child.java(Programs.class.getName(), scenario, RedisServer.shared().url(), name);
  }

  @Test
  void aPauseLongerThanTheFirstDeadlineKeepsTheLock() throws Exception {
    Leasehold locks = client();
    Hold first = locks.acquire(name);
    Child holder = start(program("hold"));
    untilWaiters(locks, 1);
    first.release();
    long deadline = Long.parseLong(holder.expect("held for").replaceAll("\\D", ""));

    holder.signal("STOP");
    Thread.sleep(Math.min(deadline, 10_000) + 500);
    assertThat(locks.tryAcquire(name)).isEmpty();
    long resumed = System.currentTimeMillis();
    holder.signal("CONT");
    holder.sendLine();

    // On a starved machine the agent's response may take more than 200 ms. Then the loss is right.
    String[] outcome = holder.expect("outcome").split(" ");
    assertThat(outcome[1].equals("released") || Long.parseLong(outcome[2]) >= resumed + 200)
        .as(String.join(" ", outcome))
        .isTrue();
  }

  @Test
  void signalsToTheProcessGroupReleaseNothingUnderARunningJob() throws Exception {
    ProcessBuilder command = program("job");
    command.command().add(0, "setsid");
    Child holder = start(command);
    holder.expect("held");
    LeaseLock lock = client().getLock(name);

    Child.signal("QUIT", -holder.process.pid());
    holder.expect("leasehold-watchdog");
    Child.signal("TERM", -holder.process.pid());
    holder.expect("shutting down");

    assertThat(lock.tryLock(3, SECONDS)).isFalse();
    holder.sendLine();
    holder.expect("still held");
    assertThat(lock.tryLock(LIMIT, SECONDS)).isTrue();
  }

  @Test
  void aThreadThatDiesHoldingALockIsNamedInAWarning() throws Exception {
    Child holder = start(program("die"));

    assertThat(holder.expect("terminated without unlocking")).contains("careless", name);

    assertThat(client().getLock(name).tryLock()).isFalse();
  }

  @Test
  void aThousandVirtualThreadsWaitOnOneCarrier() throws Exception {
    Child jvm =
        start(
            Child.java(
                "-Djdk.virtualThreadScheduler.parallelism=1",
                "-Djdk.virtualThreadScheduler.maxPoolSize=1",
                Programs.class.getName(),
                "virtual",
                RedisServer.shared().url(),
                name));

    assertThat(jvm.expect("counted")).isEqualTo("counted 1000");
  }
}
