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
  /** Ends four generators in different ways. Each has a client, and so an agent, of its own. */
  private static final String SCENARIO =
      """
      class Scenario {
        static IdGenerator start(String role) throws Exception {
          IdGenerator ids = new IdGenerator(Leasehold.connect("redis://localhost"));
          long last = ids.next();
          for (int i = 0; i < 20_000; i++) {
            long id = ids.next();
            if (id <= last) {
              throw new AssertionError(id + " follows " + last);
            }
            last = id;
          }
          System.out.println(role + " worker-id:" + (last >> 12 & 1023));
          return ids;
        }

        static void generateUntilLost(IdGenerator ids) throws Exception {
          try {
            while (true) {
              ids.next();
              Thread.sleep(10);
            }
          } catch (LockLostException e) {
            System.out.println("stopped " + e.reason());
          }
          ids.close();
        }
      }

      IdGenerator orphaned = Scenario.start("orphaned");
      ProcessHandle agent = ProcessHandle.current().children().findFirst().orElseThrow();
      agent.destroyForcibly();
      agent.onExit().join();
      Scenario.generateUntilLost(orphaned);

      IdGenerator closed = Scenario.start("closed");
      closed.close();
      Scenario.generateUntilLost(closed);

      Scenario.generateUntilLost(Scenario.start("revoked"));

      Scenario.start("crashed");
      System.in.read();
      """;

  @TempDir Path directory;

  @Test
  void aLossStopsTheIdsAndACrashOrACloseLeavesACooldown() throws Exception {
    String url = closing(RedisServer.start()).url();
    Leasehold operator = client(url);
    Child service = start(Child.java(writeProgram(url).toString()));

    String orphaned = lockOf(service, "orphaned");
    service.expect("stopped AGENT");
    String closed = lockOf(service, "closed");
    service.expect("stopped RELEASED");
    String revoked = lockOf(service, "revoked");
    operator.getLock(revoked).forceUnlock();
    service.expect("stopped REVOKED");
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
        ExamplesTest.blocks("docs/clients/java.md").stream()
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
