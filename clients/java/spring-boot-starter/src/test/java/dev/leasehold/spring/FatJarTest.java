package dev.leasehold.spring;

import static org.assertj.core.api.Assertions.assertThat;

import dev.leasehold.testkit.Ports;
import dev.leasehold.testkit.RedisServer;
import java.io.IOException;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse.BodyHandlers;
import java.nio.file.Files;
import java.nio.file.Path;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.MethodSource;

/** Builds the manual's quick start outside the checkout, and runs its fat jar. */
@Tag("long")
class FatJarTest {
  @ParameterizedTest
  @MethodSource("dev.leasehold.spring.Projects#springBootVersions")
  @Timeout(900)
  void theQuickStartRunsOnTheBundledBinary(String version) throws Exception {
    Path project = createProject(version);
    Projects.maven(project, "package");
    int redisPort = Ports.freePort();
    String webPort = String.valueOf(Ports.freePort());
    Path log = project.resolve("app.log");
    ProcessBuilder application =
        new ProcessBuilder(
                Path.of(System.getProperty("java.home"), "bin", "java").toString(),
                "-jar",
                project.resolve("target/shop-1.jar").toString(),
                "--server.address=127.0.0.1",
                "--server.port=" + webPort,
                "--management.endpoints.web.exposure.include=health,prometheus",
                "--management.endpoint.health.show-components=always")
            .redirectErrorStream(true)
            .redirectOutput(log.toFile());
    application.environment().clear();
    application.environment().put("LEASEHOLD_URL", "redis://127.0.0.1:" + redisPort);
    RedisServer redis = RedisServer.startOn(redisPort);
    Process shop = application.start();
    try {
      Apps.await(() -> !shop.isAlive() || Files.readString(log).contains("paying order"));

      assertThat(Files.readString(log)).containsPattern("paying order 42 with token \\d+");
      assertThat(get(webPort, "health")).contains("\"leasehold\":{\"status\":\"UP\"}");
      assertThat(get(webPort, "prometheus")).contains("leasehold_grants_total 1");
      redis.close();
      assertThat(get(webPort, "health")).contains("\"leasehold\":{\"status\":\"DOWN\"}");
    } finally {
      shop.destroyForcibly().waitFor();
      redis.close();
    }
  }

  private static Path createProject(String version) throws Exception {
    Path project = Projects.directory("shop-" + version);
    String dependency = ManualTest.snippets("clients/spring.md", "xml").get(0);
    assertThat(dependency).contains(System.getProperty("leasehold.version"));
    String pom = Files.readString(Path.of("src/test/resources/shop-pom.xml"));
    write(
        project.resolve("pom.xml"),
        pom.replace("SPRING_BOOT", version).replace("<!-- STARTER -->", dependency));
    write(
        project.resolve("src/main/java/shop/Shop.java"),
        ManualTest.snippets("clients/spring.md", "java").get(0));
    write(
        project.resolve("src/main/resources/application.properties"),
        ManualTest.snippets("clients/spring.md", "properties").get(0));
    return project;
  }

  private static void write(Path file, String text) throws IOException {
    Files.createDirectories(file.getParent());
    Files.writeString(file, text);
  }

  private static String get(String port, String endpoint) throws Exception {
    URI uri = URI.create("http://127.0.0.1:" + port + "/actuator/" + endpoint);
    return HttpClient.newHttpClient()
        .send(HttpRequest.newBuilder(uri).build(), BodyHandlers.ofString())
        .body();
  }
}
