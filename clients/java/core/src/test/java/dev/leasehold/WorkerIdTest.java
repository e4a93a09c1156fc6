package dev.leasehold;

import static org.assertj.core.api.Assertions.assertThat;

import dev.leasehold.testkit.RedisServer;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.Map;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

/** Runs the manual's recipe for worker IDs. */
class WorkerIdTest extends Fixture {
  /**
   * Ends four holds in different ways. Each generator has a client, and so an agent, of its own.
   */
  private static final String SCENARIO =
      """
      class Service implements LockListener {
        final java.util.concurrent.Semaphore losses = new java.util.concurrent.Semaphore(0);
        final IdGenerator ids;
        long last;

        Service(String role) throws Exception {
          Leasehold client = Leasehold.connect("redis://localhost");
          client.addListener(this);
          ids = new IdGenerator(client);
          generate(role);
        }

        @Override
        public void onHoldEnded(LockAttempt attempt) {
          losses.release();
        }

        void generate(String role) throws Exception {
          long first = next();
          for (int i = 0; i < 20_000; i++) {
            next();
          }
          System.out.println(role + " worker-id:" + (first >> 12 & 1023));
        }

        long next() throws Exception {
          long id = ids.next();
          if (id <= last) {
            throw new AssertionError(id + " follows " + last);
          }
          return last = id;
        }
      }

      Service orphaned = new Service("orphaned");
      ProcessHandle.current().children().findFirst().orElseThrow().destroyForcibly();
      orphaned.losses.acquire();
      orphaned.generate("restarted");

      Service closed = new Service("closed");
      closed.ids.close();
      try {
        closed.next();
      } catch (IllegalStateException e) {
        System.out.println("stopped");
      }

      Service revoked = new Service("revoked");
      System.in.read();
      revoked.losses.acquire();
      revoked.generate("recovered");

      new Service("crashed");
      System.in.read();
      """;

  @TempDir Path directory;

  @Test
  void aLossChangesTheIdAndACrashOrACloseLeavesACooldown() throws Exception {
    String url = closing(RedisServer.start()).url();
    Leasehold operator = client(url);
    Child service = start(Child.java(writeProgram(url).toString()));

    String orphaned = lockOf(service, "orphaned");
    assertThat(lockOf(service, "restarted")).isNotEqualTo(orphaned);
    String closed = lockOf(service, "closed");
    service.expect("stopped");

    // The operator takes the freed ID, so that the generator cannot get it again by chance.
    String revoked = lockOf(service, "revoked");
    ProcessBuilder release =
        new ProcessBuilder(
            PROGRAM.toString(), "release", revoked, "--force", "--now", "--url", url);
    assertThat(start(release).process.waitFor()).isZero();
    operator.acquire(revoked, DEFAULTS.timeout(Duration.ofSeconds(LIMIT)));
    service.sendLine();
    String recovered = lockOf(service, "recovered");
    assertThat(recovered).isNotEqualTo(revoked);
    assertThat(operator.inspect(recovered).holders()).singleElement().matches(WorkerIdTest::isLive);

    String crashed = lockOf(service, "crashed");
    service.close();

    until(() -> operator.inspect(crashed).holders().stream().noneMatch(WorkerIdTest::isLive));
    Map<String, String> ends = Map.of(orphaned, "orphaned", closed, "closed", crashed, "crashed");
    for (String lock : ends.keySet()) {
      assertThat(operator.inspect(lock).holders())
          .as("the %s generator", ends.get(lock))
          .singleElement()
          .satisfies(claim -> assertThat(claim.leaseLeft()).isGreaterThan(Duration.ofMinutes(50)));
    }
  }

  /** The skew becomes an hour, so that no cooldown is over before the test has seen it. */
  private Path writeProgram(String url) throws Exception {
    String recipe =
        ExamplesTest.blocks("clients/java/examples/worker-ids.md").stream()
            .filter(block -> block.contains("class IdGenerator"))
            .findFirst()
            .orElseThrow()
            .replace("Duration.ofSeconds(10)", "Duration.ofHours(1)");
    return Files.writeString(
        directory.resolve("Snippet.java"), ExamplesTest.program(recipe + SCENARIO, url));
  }

  private static String lockOf(Child service, String role) throws InterruptedException {
    return service.expect(role + " worker-id:").substring(role.length() + 1);
  }

  private static boolean isLive(ClaimInfo claim) {
    return claim.state().equals("live");
  }
}
