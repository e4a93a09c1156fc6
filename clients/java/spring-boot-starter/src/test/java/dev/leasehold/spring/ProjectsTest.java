package dev.leasehold.spring;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.assertj.core.api.Assertions.assertThat;
import static org.junit.jupiter.api.Assumptions.assumeTrue;

import dev.leasehold.testkit.Ports;
import dev.leasehold.testkit.RedisServer;
import java.io.IOException;
import java.io.InputStream;
import java.net.InetAddress;
import java.net.Socket;
import java.net.URI;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.Random;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.stream.IntStream;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.MethodSource;

/** The jars in WebFlux, Kotlin, Tomcat and Gradle. */
@Tag("long")
@Timeout(1800)
class ProjectsTest {
  private static final int REQUESTS = 20_000;
  private static final int BROWSERS = 16;

  @ParameterizedTest
  @MethodSource("dev.leasehold.spring.Projects#springBootVersions")
  void cancelledRequestsLeakAndOverlapNothing(String version) throws Exception {
    Path project = Projects.create("webflux", "pom.xml", version);
    Projects.maven(project, "package");
    String port = String.valueOf(Ports.freePort());
    Path log = project.resolve("app.log");
    RedisServer redis = RedisServer.start();
    Process shop =
        Projects.command(
                project,
                Projects.JAVA,
                "-XX:TieredStopAtLevel=1",
                "-jar",
                "target/shop-1.jar",
                "--server.address=127.0.0.1",
                "--server.port=" + port,
                "--spring.data.redis.url=" + redis.url())
            .redirectOutput(log.toFile())
            .start();
    try {
      Apps.await(() -> !shop.isAlive() || Files.readString(log).contains("Started "));
      assertThat(Files.readString(log)).contains("Started ", "locks are stored in " + redis.url());
      assertThat(get(port, "suspend/0")).isEqualTo("order:0");
      assertThat(get(port, "parallel")).isEqualTo("0 overlaps");
      assertThat(get(port, "loss")).isEqualTo("cancelled, LockLostException");

      browse(Integer.parseInt(port));

      for (int second = 0; second < 60 && !get(port, "held").isEmpty(); second++) {
        Thread.sleep(1000);
      }
      String counts = get(port, "counts");
      assertThat(get(port, "held"))
          .as("the holders that are left after %s%n%s", counts, Files.readString(log))
          .isEmpty();
      System.out.println("Spring Boot " + version + ": " + counts);
      assertThat(counts).matches("0 overlaps, [1-9]\\d+ completed, [1-9]\\d+ cancelled");
    } finally {
      shop.destroyForcibly().waitFor();
      redis.close();
    }
  }

  private static void browse(int port) throws Exception {
    ExecutorService threads = Executors.newCachedThreadPool();
    List<Callable<Object>> browsers =
        IntStream.range(0, BROWSERS)
            .<Callable<Object>>mapToObj(seed -> () -> browse(port, new Random(seed)))
            .toList();
    for (Future<Object> browser : threads.invokeAll(browsers)) {
      browser.get();
    }
    threads.shutdown();
  }

  /** Disconnects at a random moment. Now and then it reads, so that it cannot outrun the server. */
  private static Object browse(int port, Random random) throws Exception {
    for (int i = 0; i < REQUESTS / BROWSERS; i++) {
      String kind = List.of("mono", "flux", "suspend").get(random.nextInt(3));
      try (Socket socket = new Socket(InetAddress.getLoopbackAddress(), port)) {
        String request = "GET /%s/%d HTTP/1.1\r\nHost: shop\r\n\r\n";
        socket.getOutputStream().write(request.formatted(kind, random.nextInt(8)).getBytes(UTF_8));
        Thread.sleep(random.nextInt(40));
      }
      if (i % 10 == 0) {
        get("" + port, "counts");
      }
    }
    return null;
  }

  private static String get(String port, String path) throws IOException {
    try (InputStream body =
        URI.create("http://127.0.0.1:" + port + "/" + path).toURL().openStream()) {
      return new String(body.readAllBytes(), UTF_8);
    }
  }

  @Test
  void aRedeployInTomcatLeaksNoTermThreadOrClassLoader() throws Exception {
    Path project = Projects.create("tomcat", "pom.xml", Projects.springBootVersions()[0]);
    Projects.maven(project, "package");

    String output =
        Projects.run(
            project,
            Projects.JAVA,
            "-XX:TieredStopAtLevel=1",
            "-XX:SoftRefLRUPolicyMSPerMB=0",
            "--add-opens=java.base/java.lang=ALL-UNNAMED",
            "--add-opens=java.base/java.io=ALL-UNNAMED",
            "-cp",
            "target/server/*",
            "Redeploy.java");

    assertThat(output.lines().filter(line -> line.matches("elected|deposed")))
        .containsExactly("elected", "deposed", "elected", "deposed", "elected", "deposed");
    assertThat(output).contains("leaked class loaders: 0, agents: 0").doesNotContain("[leasehold-");
  }

  @Test
  void gradleKeepsTheApplicationsVersions() throws Exception {
    assumeTrue(
        new ProcessBuilder("sh", "-c", "command -v gradle").start().waitFor() == 0, "needs Gradle");
    String oldest = Projects.springBootVersions()[0];
    Path project = Projects.create("gradle", "build.gradle", oldest);

    String jars = Projects.run(project, "gradle", "--no-daemon", "--quiet", "jars");

    assertThat(jars)
        .contains("spring-boot-" + oldest + ".jar", "spring-tx-6.", "shedlock-core-7.0.0.jar")
        .doesNotContain("reactor", "kotlin");
  }
}
