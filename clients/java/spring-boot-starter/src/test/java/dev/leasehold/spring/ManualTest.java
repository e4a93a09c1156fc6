package dev.leasehold.spring;

import static org.assertj.core.api.Assertions.assertThat;

import java.io.ByteArrayOutputStream;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.regex.Pattern;
import java.util.stream.Collectors;
import java.util.stream.Stream;
import javax.tools.ToolProvider;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

class ManualTest {
  private static final Path DOCS = Path.of("../../../docs");

  /** The snippets after the quick start leave out their imports. */
  private static final String IMPORTS =
      Stream.of(
              "dev.leasehold",
              "dev.leasehold.migration",
              "dev.leasehold.shedlock",
              "java.util",
              "java.util.concurrent",
              "net.javacrumbs.shedlock.core",
              "net.javacrumbs.shedlock.spring.annotation",
              "org.redisson.api",
              "org.springframework.beans.factory.annotation",
              "org.springframework.context.annotation",
              "org.springframework.integration.support.leader",
              "org.springframework.integration.support.locks",
              "org.springframework.jdbc.core",
              "org.springframework.scheduling.annotation",
              "org.springframework.stereotype",
              "org.springframework.transaction.annotation",
              "reactor.core.publisher")
          .map(name -> "import " + name + ".*;\n")
          .collect(Collectors.joining());

  static List<String> snippets(String page, String language) throws IOException {
    return Pattern.compile("```" + language + "\n(.*?)```", Pattern.DOTALL)
        .matcher(Files.readString(DOCS.resolve(page)))
        .results()
        .map(match -> match.group(1))
        .toList();
  }

  @Test
  void theSnippetsCompile(@TempDir Path directory) throws IOException {
    String code =
        String.join("", snippets("clients/spring.md", "java"))
            + String.join("", snippets("guides/migrating.md", "java"));
    Path source = directory.resolve("Shop.java");
    Files.writeString(source, code.replaceFirst("package shop;\n", "$0" + IMPORTS));
    ByteArrayOutputStream errors = new ByteArrayOutputStream();

    int status =
        ToolProvider.getSystemJavaCompiler()
            .run(
                null,
                errors,
                errors,
                "-proc:none",
                "-cp",
                System.getProperty("java.class.path"),
                source.toString());

    assertThat(status).as(errors.toString()).isZero();
    assertThat(code).contains("@Locked", "LeaseholdLockProvider", "RedissonMigrationLock");
  }
}
