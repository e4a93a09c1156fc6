package dev.leasehold;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.BufferedReader;
import java.io.FileDescriptor;
import java.io.FileOutputStream;
import java.io.IOException;
import java.io.InputStreamReader;
import java.io.PrintStream;
import java.time.Duration;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.ConcurrentHashMap;

/** The driver for the client conformance suite, which suites/conformance/README.md describes. */
public final class Driver {
  private final PrintStream out =
      new PrintStream(new FileOutputStream(FileDescriptor.out), true, UTF_8);
  private final Map<Long, Hold> holds = new ConcurrentHashMap<>();
  private final Map<Long, Thread> threads = new ConcurrentHashMap<>();
  private final Map<Long, Job> jobs = new ConcurrentHashMap<>();
  private final Map<Long, Nest> nests = new ConcurrentHashMap<>();
  private volatile String url;
  private volatile Leasehold locks;

  public static void main(String[] arguments) throws IOException {
    Driver driver = new Driver();
    Warnings _ = new Warnings(text -> driver.out.println("{\"warning\":" + Json.quote(text) + "}"));

    BufferedReader input = new BufferedReader(new InputStreamReader(System.in, UTF_8));
    for (String line; (line = input.readLine()) != null; ) {
      Message command = Json.parse(line);
      Thread thread = Threads.daemon("command", () -> driver.respond(command));
      driver.threads.put(command.number("id"), thread);
      thread.start();
    }
  }

  private void respond(Message command) {
    String response;
    try {
      response = perform(command);
    } catch (LockBusyException e) {
      response = result("busy") + ",\"message\":" + Json.quote(e.getMessage());
    } catch (DeadlockException e) {
      response = result("deadlock") + ",\"message\":" + Json.quote(e.getMessage());
    } catch (UnavailableException e) {
      response = result("unavailable") + ",\"message\":" + Json.quote(e.getMessage());
    } catch (InvalidRequestException e) {
      response = result("invalid");
    } catch (UnsupportedRequestException e) {
      response = result("unsupported");
    } catch (LockLostException e) {
      response = result("lost") + ",\"reason\":" + Json.quote(e.getMessage());
    } catch (InterruptedException e) {
      response = result("cancelled");
    } catch (UserException e) {
      response = result("thrown");
    } catch (RuntimeException e) {
      response = result("error") + ",\"message\":" + Json.quote(e.toString());
    }
    out.println("{\"id\":" + command.number("id") + "," + response + "}");
  }

  private String perform(Message command) throws InterruptedException, UserException {
    Hold hold = holds.get(command.number("hold"));
    switch (command.text("do")) {
      case "connect":
        url = command.text("url");
        locks = Leasehold.connect(url);
        return result("ok") + ",\"cannot\":[\"fork\",\"silence\"],\"ways\":" + Nest.WAYS;
      case "acquire":
        String response = acquire(command);
        if (command.has("forget")) {
          holds.remove(command.number("id"));
          System.gc();
        }
        return response;
      case "nest":
        Nest nest = new Nest(locks, command);
        nests.put(command.number("id"), nest);
        join(nest.start());
        return result("held");
      case "enter":
        join(nests.get(command.number("hold")).enter(command));
        return result("ok");
      case "status":
        Thread.sleep(command.number("block_ms"));
        return result("ok") + timeLeft(hold);
      case "check":
        hold.check();
        return result("held") + timeLeft(hold);
      case "release":
        if (nests.containsKey(command.number("hold"))) {
          join(nests.get(command.number("hold")).release());
          return result("released");
        }
        if (jobs.containsKey(command.number("hold"))) {
          return jobs.get(command.number("hold")).finish(command.has("throw"));
        }
        try (hold) {
          if (Boolean.TRUE.equals(command.fields().get("throw"))) {
            throw new UserException();
          }
        }
        return result("released");
      case "detach":
        String ticket = hold.detach(Duration.ofMillis(command.number("ttl_ms")));
        return result("detached") + ",\"ticket\":" + Json.quote(ticket);
      case "resume":
        return resume(command);
      case "cancel":
        threads.get(command.number("hold")).interrupt();
        return result("ok");
      case "close":
        locks.close();
        return result("ok");
      default:
        throw new IllegalArgumentException("unknown command " + command);
    }
  }

  private String acquire(Message command) throws InterruptedException {
    boolean isNew = command.has("forget") || command.has("new_client");
    Leasehold client = isNew ? Leasehold.connect(url) : locks;
    String name = command.text("name");
    LockOptions options = options(command).onLost(e -> reportLoss(command));
    Hold hold =
        switch (command.text("kind")) {
          case "election" -> client.getElection(name, options).lead();
          case "pool" ->
              client.getPool(name, command.list("members", String.class), options).acquire();
          case "semaphore" ->
              client.acquire(name, options.permits(1, (int) command.number("capacity")));
          default -> client.acquire(name, options);
        };
    return keep(command, hold);
  }

  private String resume(Message command) {
    ResumeOptions waiting =
        ResumeOptions.defaults().timeout(Duration.ofMillis(command.number("wait_ms")));
    ResumeOptions options = command.has("keep_on_failure") ? waiting.keepOnFailure() : waiting;

    Job job = new Job();
    jobs.put(command.number("id"), job);
    Threads.daemon("job", () -> job.run(command.text("ticket"), options)).start();

    Hold hold = join(job.entered);
    hold.onLost(e -> reportLoss(command));
    return keep(command, hold);
  }

  /** A call of {@code withResumed}, whose work lasts until the command {@code release}. */
  private final class Job {
    final CompletableFuture<Hold> entered = new CompletableFuture<>();
    final CompletableFuture<Boolean> fails = new CompletableFuture<>();
    final CompletableFuture<String> outcome = new CompletableFuture<>();

    void run(String ticket, ResumeOptions options) {
      try {
        outcome.complete(locks.withResumed(ticket, options, this::work));
      } catch (UserException e) {
        outcome.complete("thrown");
      } catch (InterruptedException | RuntimeException e) {
        entered.completeExceptionally(e);
        outcome.completeExceptionally(e);
      }
    }

    private String work(Hold hold) throws UserException {
      entered.complete(hold);
      if (fails.join()) {
        throw new UserException();
      }
      return "released";
    }

    String finish(boolean withException) {
      fails.complete(withException);
      return result(join(outcome));
    }
  }

  private static <T> T join(CompletableFuture<T> future) {
    try {
      return future.join();
    } catch (CompletionException e) {
      throw Threads.unwrap(e);
    }
  }

  private void reportLoss(Message command) {
    out.println("{\"lost\":" + command.number("id") + "}");
  }

  private String keep(Message command, Hold hold) {
    holds.put(command.number("id"), hold);
    String token = ",\"token\":\"" + hold.token() + "\"";
    String name = ",\"name\":" + Json.quote(hold.name());
    String member = ",\"member\":" + hold.member().map(Json::quote).orElse("null");
    return result("held") + token + name + member + timeLeft(hold);
  }

  static LockOptions options(Message command) {
    LockOptions options =
        LockOptions.defaults().minHold(Duration.ofMillis(command.number("min_hold_ms")));
    if (command.has("ttl_ms")) {
      options = options.ttl(Duration.ofMillis(command.number("ttl_ms")));
    }
    if (command.has("wait_ms")) {
      options = options.timeout(Duration.ofMillis(command.number("wait_ms")));
    }
    if (command.has("max_hold_ms")) {
      options = options.lease(Duration.ofMillis(command.number("max_hold_ms")));
    }
    return options;
  }

  private static String timeLeft(Hold hold) {
    long at = System.currentTimeMillis();
    return ",\"at\":" + at + "e-3,\"left_ms\":" + hold.remaining().toNanos() + "e-6";
  }

  private static String result(String word) {
    return "\"result\":\"" + word + "\"";
  }

  private static final class UserException extends Exception {}
}
