package dev.leasehold;

import static java.util.concurrent.CompletableFuture.completedFuture;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Future;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

/** What the client tells the agent about a long wait for the lock {@code name}. */
class LongWaitsTest extends Fixture {
  @TempDir Path directory;

  private Leasehold locks;
  private Hold rival;

  /** The agent gets each report under an unknown name, and rejects it as an older one does. */
  @BeforeEach
  void connect() throws Exception {
    String commands =
        """
        tee "$0.requests" | sed -u 's/"do":"waiting"/"do":"unknown"/' | '%s' "$@"
        """;
    locks = scriptedClient(directory.resolve("agent"), commands.formatted(PROGRAM));
    rival = locks.acquire(name);
  }

  /** Leaves out the reports of all other acquires, which a stall can make long too. */
  private List<Message> reports() throws Exception {
    List<Message> requests =
        Files.readAllLines(directory.resolve("agent.requests")).stream()
            .filter(line -> line.endsWith("}"))
            .map(Json::parse)
            .toList();
    List<Long> waits =
        requests.stream()
            .filter(request -> name.equals(request.text("name")))
            .skip(1) // the rival's
            .map(request -> request.number("id"))
            .toList();

    return requests.stream().filter(request -> waits.contains(request.number("wait"))).toList();
  }

  /** Runs a program on a new thread, and lets its wait succeed once it has been reported. */
  private Message reportOf(Callable<?> program) throws Exception {
    Future<?> done = spawn(program);
    until(() -> !reports().isEmpty());
    rival.release();
    result(done);

    assertThat(reports()).hasSize(1);
    return reports().getFirst();
  }

  private Object waitForRival() throws Exception {
    return locks.withLock(name, DEFAULTS, () -> true);
  }

  private List<String> holdsOf(Message report) {
    return report.list("holds", Message.class).stream()
        .map(hold -> hold.text("name").replace(name, "") + (hold.has("certain") ? "!" : "?"))
        .toList();
  }

  @Test
  void certainHoldsComeFirstAndThenTheInnermost() throws Exception {
    Message report =
        reportOf(() -> {
          locks.acquire(name + "handle");
          locks.getReadWriteLock(name + "read").readLock().lock();
          locks.getSemaphore(name + "permit", 2).acquire();
          String ticket = locks.acquire(name + "job").detach(Duration.ofHours(1));
          return locks.withResumed(
              ticket,
              ResumeOptions.defaults(),
              _ -> locks.getPool(name + "pool", 1).withLock(_ -> waitForRival()));
        });

    assertThat(holdsOf(report)).containsExactly("pool:0!", "job!", "read!", "permit?", "handle?");
    assertThat(report.fields()).containsKey("certain").doesNotContainKeys("main_thread", "standby");
  }

  @Test
  void endedHoldsAndThoseOfOtherThreadsAreLeftOut() throws Exception {
    locks.getLock(name + "parent").lock();

    Message report =
        reportOf(() -> {
          LeaseLock lost = locks.getLock(name + "lost");
          lost.lock();
          lost.forceUnlock();
          locks.acquireAsync(name + "async").join();
          return locks.withLock(
              name + "early",
              DEFAULTS,
              hold -> {
                hold.release();
                return waitForRival();
              });
        });

    assertThat(holdsOf(report)).isEmpty();
  }

  @Test
  void aHoldOfAnotherAgentIsLeftOut() throws Exception {
    Leasehold other = client();

    Message report = reportOf(() -> other.withLock(name + "a", DEFAULTS, this::waitForRival));

    assertThat(holdsOf(report)).isEmpty();
  }

  @Test
  void aReportHasAtMost64Holds() throws Exception {
    Message report =
        reportOf(() -> {
          for (int i = 0; i < 70; i++) {
            locks.getLock(name + i).lock();
          }
          return waitForRival();
        });

    assertThat(holdsOf(report)).hasSize(64).startsWith("69!").endsWith("6!");
  }

  @Test
  void anAsyncWaitLikelyBlocksTheEarlierHoldsOfItsCaller() throws Exception {
    Message report =
        reportOf(() -> {
          locks.getLock(name + "earlier").lock();
          CompletableFuture<Hold> wait = locks.acquireAsync(name);
          locks.getLock(name + "later").lock();
          return wait.join();
        });

    assertThat(holdsOf(report)).containsExactly("earlier?");
    assertThat(report.has("certain")).isFalse();
  }

  @Test
  void anAsyncHoldIsLikelyBlockedByAWaitThatItsWorkBegins() throws Exception {
    Message report =
        reportOf(() ->
            locks
                .withLockAsync(
                    name + "outer",
                    DEFAULTS,
                    _ -> locks.withLockAsync(name, DEFAULTS, _ -> completedFuture(true)))
                .join());

    assertThat(holdsOf(report)).containsExactly("outer?");
  }

  @Test
  void aWaitThatALeaseWillInterruptIsNotCertain() throws Exception {
    LockOptions options = DEFAULTS.lease(Duration.ofHours(1)).interruptOnLoss();

    Message report = reportOf(() -> locks.withLock(name + "a", options, this::waitForRival));

    assertThat(report.has("certain")).isFalse();
  }

  @Test
  void aCandidateIsAStandbyAndAShortTimeoutIsNotReported() throws Exception {
    assertThatThrownBy(() -> locks.acquire(name, DEFAULTS.timeout(Duration.ofSeconds(2))))
        .isInstanceOf(LockBusyException.class);

    Message report = reportOf(locks.getElection(name, DEFAULTS.timeout(Duration.ofHours(1)))::lead);

    assertThat(report.has("standby")).isTrue();
  }
}
