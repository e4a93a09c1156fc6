package dev.leasehold;

import static java.util.concurrent.TimeUnit.SECONDS;
import static org.assertj.core.api.Assertions.assertThat;

import dev.leasehold.testkit.RedisServer;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.regex.Pattern;
import org.junit.jupiter.api.Order;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

/** Runs the example program, and the Java code of the documents. */
@Order(1)
class ExamplesTest extends Fixture {
  private static final Pattern JAVA_BLOCK = Pattern.compile("(?s)```java\n(.*?)```");

  private static final String SNIPPET =
      """
      import static java.util.concurrent.TimeUnit.*;
      import dev.leasehold.*;
      import java.time.*;
      import java.util.*;
      import java.util.concurrent.*;

      public class Snippet {
        static Leasehold locks = Leasehold.connect("redis://localhost");

        static void pay(long token) {}
        static void work() {}
        static void stopWork() {}

        public static void main(String[] args) throws Exception {
          %s
          System.out.println("finished");
        }
      }
      """;

  @TempDir Path directory;

  private Child myLock(RedisServer redis, int lease, int work) throws IOException {
    String source = REPOSITORY.resolve("clients/java/examples/MyLock.java").toString();
    return start(Child.java(source, redis.url(), "" + lease, "" + work));
  }

  @Test
  void withALeaseTheLockExpiresAndItsHolderIsNotified() throws Exception {
    RedisServer redis = closing(RedisServer.start());
    Child example = myLock(redis, 2, 3600);
    example.expect("locked");

    assertThat(client(redis.url()).getLock("myLock").tryLock(LIMIT, SECONDS)).isTrue();

    example.expect("interrupted");
    example.expect("its lease is over");
  }

  @Test
  void withoutALeaseTheLockOutlastsItsTtl() throws Exception {
    RedisServer redis = closing(RedisServer.start());
    Child example = myLock(redis, -1, 32);
    example.expect("locked");

    example.expect("done");

    assertThat(example.find("lost")).isEmpty();
    assertThat(example.process.waitFor()).isZero();
  }

  @Test
  void theCodeOfTheDocumentsRuns() throws Exception {
    List<String> blocks = new ArrayList<>(blocks("docs/clients/java.md"));
    blocks.add(blocks("README.md").get(0));
    blocks.addAll(blocks("docs/clients/using-locks.md"));
    String body = String.join("", blocks.stream().map(block -> "{\n" + block + "}\n").toList());
    Path source = directory.resolve("Snippet.java");
    Files.writeString(source, program(body, closing(RedisServer.start()).url()));

    start(Child.java(source.toString())).expect("finished");
  }

  @Test
  void theQuickStartIsACompleteProgram() throws Exception {
    String page = Files.readString(REPOSITORY.resolve("docs/getting-started/quick-start.md"));
    String code = JAVA_BLOCK.matcher(page).results().findFirst().orElseThrow().group(1);
    Path source = directory.resolve("Pay.java");
    Files.writeString(source, code.replace("redis://localhost", "memory:"));

    start(Child.java(source.toString())).expect("paid, with token");
  }

  /** Returns a class {@code Snippet} that runs the statements, and then prints "finished". */
  static String program(String statements, String url) {
    return SNIPPET.formatted(statements).replace("redis://localhost", url);
  }

  static List<String> blocks(String document) throws IOException {
    String text = Files.readString(REPOSITORY.resolve(document));
    List<String> blocks =
        JAVA_BLOCK
            .matcher(text)
            .results()
            .map(block -> block.group(1).replaceAll("(?m)^import .*", ""))
            .toList();
    assertThat(blocks).isNotEmpty();
    return blocks;
  }
}
