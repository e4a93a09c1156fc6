package dev.leasehold.migration;

import static org.assertj.core.api.Assertions.assertThat;

import dev.leasehold.Hold;
import dev.leasehold.Leasehold;
import dev.leasehold.testkit.RedisServer;
import java.io.ByteArrayOutputStream;
import java.net.URL;
import java.net.URLClassLoader;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.Optional;
import java.util.function.BooleanSupplier;
import java.util.regex.Pattern;
import javax.tools.ToolProvider;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.redisson.Redisson;
import org.redisson.api.RedissonClient;
import org.redisson.config.Config;

/** Runs the examples of "From SETNX or Redisson", with the other libraries and with Leasehold. */
class ManualTest {
  private static final Path PAGE = Path.of("../../../docs/concepts/from-setnx-or-redisson.md");
  private static final String NAME = "order:123:pay";

  private static final String SNIPPET =
      """
      import static java.util.concurrent.TimeUnit.*;
      import dev.leasehold.*;
      import java.net.*;
      import java.time.*;
      import java.util.*;
      import java.util.concurrent.*;
      import org.redisson.api.RLock;
      import redis.clients.jedis.Jedis;
      import redis.clients.jedis.params.SetParams;

      public class Snippet {
        public static org.redisson.api.RedissonClient redisson;
        public static Leasehold locks;
        public static Runnable payment;

        static void pay(long order) { payment.run(); }

        public static void run() throws Exception {
          %s
        }
      }
      """;

  private static RedisServer redis;
  private static RedissonClient redisson;
  private static Leasehold locks;

  @TempDir Path directory;

  @BeforeAll
  static void start() throws Exception {
    redis = RedisServer.start();

    Config config = new Config().setNettyThreads(2);
    config.useSingleServer().setAddress(redis.url()).setConnectionMinimumIdleSize(2);
    config.useSingleServer().setTimeout(60_000).setConnectTimeout(60_000);
    redisson = Redisson.create(config);
    locks = Leasehold.connect(redis.url());
  }

  @AfterAll
  static void stop() {
    try {
      locks.close();
      redisson.shutdown();
    } finally {
      redis.close();
    }
  }

  @Test
  void theHandWrittenLockExcludesLeasehold() throws Exception {
    try (Leasehold other = Leasehold.connect(redis.url() + "?prefix=")) {
      // A non-blocking acquire allows only 2 s for connecting.
      other.acquire("connect").release();

      assertPaysUnderLock(
          0,
          () -> {
            Optional<Hold> hold = other.tryAcquire(NAME);
            hold.ifPresent(Hold::release);
            return hold.isEmpty();
          });
    }
  }

  @Test
  void itsReplacementHoldsTheSameKey() throws Exception {
    assertPaysUnderLock(1, () -> redis.send("EXISTS " + NAME).startsWith(":1"));
  }

  @Test
  void theExampleWithRedissonHoldsItsLock() throws Exception {
    assertPaysUnderLock(2, () -> redisson.getLock(NAME).isLocked());
  }

  @Test
  void itsReplacementHoldsLeaseholdsLock() throws Exception {
    assertPaysUnderLock(3, () -> redis.send("EXISTS leasehold:" + NAME).startsWith(":1"));
  }

  /** Runs the page's Java block with this index, which must pay once and then free the lock. */
  private void assertPaysUnderLock(int index, BooleanSupplier isLocked) throws Exception {
    compile(block(index));
    URL[] classPath = {directory.toUri().toURL()};
    List<Boolean> lockedAtPayment = new ArrayList<>();
    Runnable payment = () -> lockedAtPayment.add(isLocked.getAsBoolean());

    try (URLClassLoader loader = new URLClassLoader(classPath, getClass().getClassLoader())) {
      Class<?> snippet = loader.loadClass("Snippet");
      snippet.getField("redisson").set(null, redisson);
      snippet.getField("locks").set(null, locks);
      snippet.getField("payment").set(null, payment);
      snippet.getMethod("run").invoke(null);
    }

    assertThat(lockedAtPayment).containsExactly(true);
    assertThat(isLocked.getAsBoolean()).isFalse();
  }

  private static String block(int index) throws Exception {
    List<String> blocks =
        Pattern.compile("(?s)```java\n(.*?)```")
            .matcher(Files.readString(PAGE))
            .results()
            .map(match -> match.group(1))
            .toList();
    assertThat(blocks).as("each block has a test").hasSize(4);

    // The longer timeouts are for a slow machine.
    return blocks
        .get(index)
        .replace("URI.create(\"redis://localhost\")", "URI.create(\"redis://localhost\"), 60_000")
        .replaceAll("\\(5\\b", "(60")
        .replace("redis://localhost", redis.url());
  }

  private void compile(String block) throws Exception {
    Path source = Files.writeString(directory.resolve("Snippet.java"), SNIPPET.formatted(block));
    String classPath = System.getProperty("java.class.path");
    ByteArrayOutputStream errors = new ByteArrayOutputStream();

    int status =
        ToolProvider.getSystemJavaCompiler()
            .run(null, errors, errors, "-proc:none", "-cp", classPath, source.toString());

    assertThat(status).as(errors.toString()).isZero();
  }
}
