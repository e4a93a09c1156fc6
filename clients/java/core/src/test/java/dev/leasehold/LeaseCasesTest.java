package dev.leasehold;

import static dev.leasehold.Clock.MILLISECOND;
import static dev.leasehold.Clock.NEVER;
import static org.assertj.core.api.Assertions.assertThat;
import static org.junit.jupiter.api.DynamicTest.dynamicTest;

import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.stream.Stream;
import org.junit.jupiter.api.DynamicTest;
import org.junit.jupiter.api.TestFactory;

/** Plays the cases of suites/conformance/leases.txt, which all clients share. */
class LeaseCasesTest {
  private static final Path TABLE = Path.of("../../../suites/conformance/leases.txt");

  private record Case(String name, List<Step> steps) {}

  private record Step(
      int line, long at, String name, Map<String, String> arguments, Map<String, String> expected) {
    String take(String key) {
      return Objects.requireNonNull(arguments.remove(key), "line " + line + " has no " + key);
    }

    long takeTime(String key) {
      return nanos(take(key));
    }
  }

  @TestFactory
  Stream<DynamicTest> theLeaseFollowsTheSharedTable() throws IOException {
    return readCases().stream().map(each -> dynamicTest(each.name(), () -> play(each)));
  }

  private static void play(Case played) {
    assertThat(played.steps()).as(played.name()).anyMatch(step -> !step.expected().isEmpty());
    Player player = new Player();

    for (Step step : played.steps()) {
      player.play(step);

      assertThat(step.arguments()).as("unknown arguments in line %d", step.line()).isEmpty();
      assertThat(player.observe(step.at()))
          .as("%s, line %d", played.name(), step.line())
          .containsAllEntriesOf(step.expected());
    }
  }

  private static List<Case> readCases() throws IOException {
    List<Case> cases = new ArrayList<>();
    int line = 0;
    for (String text : Files.readAllLines(TABLE)) {
      line++;
      if (text.isBlank() || text.startsWith("#")) {
        continue;
      }
      if (text.startsWith("case ")) {
        cases.add(new Case(text, new ArrayList<>()));
        continue;
      }

      List<Step> steps = cases.get(cases.size() - 1).steps();
      String[] sides = text.split("->", 2);
      List<String> words = words(sides[0]);
      Map<String, String> expected = pairs(sides.length == 2 ? words(sides[1]) : List.of());

      if (words.size() == 2 && words.get(0).equals("except")) {
        List<String> clients = List.of(words.get(1).split(",", -1));
        assertThat(clients).as("line %d", line).isSubsetOf("python", "java", "node", "go");
        if (clients.contains("java")) {
          steps.get(steps.size() - 1).expected().putAll(expected);
        }
      } else {
        Map<String, String> arguments = pairs(words.subList(2, words.size()));
        steps.add(new Step(line, nanos(words.get(0)), words.get(1), arguments, expected));
      }
    }

    assertThat(cases).as("the cases of the table").isNotEmpty();
    return cases;
  }

  private static List<String> words(String text) {
    return List.of(text.strip().split("\\s+", -1));
  }

  private static Map<String, String> pairs(List<String> words) {
    Map<String, String> pairs = new HashMap<>();
    for (String word : words) {
      assertThat(word).matches("\\w+=\\w+");
      String[] pair = word.split("=", 2);
      pairs.put(pair[0], pair[1]);
    }
    return pairs;
  }

  private static long nanos(String millis) {
    return Long.parseLong(millis) * MILLISECOND;
  }

  private static String millis(long nanos) {
    return nanos == NEVER ? "never" : Long.toString(Math.round((double) nanos / MILLISECOND));
  }

  /** Calls a lease as {@link AgentHold} does, and keeps the reason of a loss as that does. */
  private static final class Player {
    private final Lease lease = new Lease();
    private String reason = "none";
    private int generation;
    private boolean isCheckSent;

    void play(Step step) {
      long now = step.at();
      isCheckSent = false;
      switch (step.name()) {
        case "grant" -> grant(step);
        case "tick" -> tick(now);
        case "look" -> {}
        case "ask" -> generation = lease.startCheck();
        case "confirm" -> confirm(step.takeTime("sent"), step.takeTime("for"), now);
        case "fail" -> fail(now);
        case "notify" -> lose(step.take("reason"));
        case "release" -> lease.release();
        case "settle" -> settle(step.takeTime("for"), now);
        default -> throw new AssertionError("unknown step in line " + step.line());
      }

      if (left(now) > 0) {
        lease.startSupervision();
      }
    }

    Map<String, String> observe(long now) {
      long next = lease.isInGrace() ? lease.graceEnd() : lease.nextSweep();
      return Map.of(
          "state", state(),
          "deadline", millis(lease.deadline()),
          "left", millis(left(now)),
          "check", isCheckSent ? "yes" : "no",
          "next", millis(lease.needsSupervision() ? next : NEVER),
          "reason", reason);
    }

    private String state() {
      if (lease.isLost()) {
        return "lost";
      }
      if (lease.isReleased()) {
        return "released";
      }
      return lease.needsSupervision() ? "held" : "waiting";
    }

    private long left(long now) {
      return lease.isHeld() ? Math.max(lease.deadline() - now, 0) : 0;
    }

    private void grant(Step step) {
      long sent = step.takeTime("sent");
      long validity = step.takeTime("for");
      long maxHold = step.arguments().containsKey("max_hold") ? step.takeTime("max_hold") : NEVER;
      if (lease.isWaiting()) {
        lease.grant(sent, validity, maxHold, step.at());
      }
    }

    private void tick(long now) {
      if (!lease.needsSupervision()) {
        return;
      }

      if (now < lease.deadline()) {
        isCheckSent = lease.isCheckDue(now);
      } else if (!lease.mayRecover(now)) {
        expire(now);
      } else if (!lease.isInGrace()) {
        isCheckSent = true;
        lease.startGrace(now);
      }

      if (isCheckSent) {
        generation = lease.startCheck();
      }
    }

    private void confirm(long sent, long validity, long now) {
      if (!lease.finishCheck(generation)) {
        return;
      }
      if (validity == 0) {
        expire(now);
        return;
      }

      lease.confirm(sent, validity, now);
      if (lease.deadline() > now) {
        lease.endGrace();
      }
    }

    private void fail(long now) {
      if (lease.finishCheck(generation)) {
        lease.retryCheckLater(now, /* hasTimedOut= */ true);
      }
    }

    private void settle(long validity, long now) {
      if (validity == 0) {
        expire(now);
        lease.loseAtRelease();
      }
    }

    private void expire(long now) {
      lose(lease.hasReachedMaxHold(now) ? "max_hold" : "expired");
    }

    private void lose(String newReason) {
      if (reason.equals("none")) {
        reason = newReason;
      }
      lease.lose();
    }
  }
}
