package dev.leasehold;

import static java.util.concurrent.TimeUnit.SECONDS;
import static org.assertj.core.api.Assertions.assertThat;

import dev.leasehold.testkit.RedisServer;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.io.TempDir;

@Tag("long")
@Timeout(600)
class LongTest extends Fixture {
  private static final String PYTHON =
      """
      import sys, pathlib, leasehold_lock
      locks, file, count = leasehold_lock.connect(sys.argv[1]), pathlib.Path(sys.argv[3]), 0
      while not file.with_name("stop").exists():
          with locks.lock(sys.argv[2]):
              file.write_text(str(int(file.read_text()) + 1))
          count += 1
      print("counted", count)
      """;

  private static final String SHELL =
      """
      count=0
      until [ -e "$(dirname "$2")/stop" ]; do
        "$LEASEHOLD_PROGRAM" run --quiet --url "$0" "$1" -- sh -c 'n=$(cat "$0"); echo $((n + 1)) > "$0"' "$2" || exit
        count=$((count + 1))
      done
      echo "counted $count"
      """;

  private static final String PROJECT =
      """
      <project>
        <modelVersion>4.0.0</modelVersion>
        <groupId>example</groupId><artifactId>example</artifactId><version>1</version>
        <properties><maven.compiler.release>25</maven.compiler.release></properties>
        <repositories><repository><id>built</id><url>%s</url></repository></repositories>
        <dependencies>%s</dependencies>
      </project>
      """;

  @TempDir Path directory;

  @Test
  void fourJvmsPythonAndTheCommandLineCountExactly() throws Exception {
    String url = RedisServer.shared().url();
    Path counter = Files.writeString(directory.resolve("counter"), "0");
    List<Child> workers = new ArrayList<>();
    for (int i = 0; i < 4; i++) {
      workers.add(
          start(Child.java(Programs.class.getName(), "count", url, name, counter.toString())));
    }
    ProcessBuilder python =
        new ProcessBuilder("python3", "-c", PYTHON, url, name, counter.toString());
    python.environment().put("PYTHONPATH", REPOSITORY.resolve("clients/python/src").toString());
    workers.add(start(python));
    workers.add(start(new ProcessBuilder("sh", "-c", SHELL, url, name, counter.toString())));

    SECONDS.sleep(30);
    Files.createFile(directory.resolve("stop"));

    List<Long> counts = new ArrayList<>();
    for (Child worker : workers) {
      counts.add(Long.parseLong(worker.expect("counted").split(" ")[1]));
    }
    System.out.println("counts of 4 JVMs, Python and the command line: " + counts);
    assertThat(counts).allMatch(count -> count > 0);
    assertThat(Long.parseLong(Files.readString(counter).strip()))
        .isEqualTo(counts.stream().mapToLong(count -> count).sum());
  }

  @Test
  void aProjectOutsideTheCheckoutRunsTheQuickStartOnTheBuiltJars() throws Exception {
    Path project =
        Files.createDirectories(directory.resolve("project/src/main/java"))
            .resolve("../../..")
            .normalize();
    Matcher dependency =
        Pattern.compile("(?s)<dependency>.*?</dependency>")
            .matcher(Files.readString(REPOSITORY.resolve("docs/clients/java.md")));
    assertThat(dependency.find()).isTrue();
    Files.writeString(
        project.resolve("pom.xml"), PROJECT.formatted(buildJars().toUri(), dependency.group()));
    String quickStart = ExamplesTest.blocks("docs/clients/java.md").get(0);
    Files.writeString(
        project.resolve("src/main/java/Snippet.java"),
        ExamplesTest.program(quickStart, RedisServer.shared().url()));

    maven(project, "compile", "dependency:copy-dependencies");

    ProcessBuilder main =
        Child.java("-cp", "target/classes:target/dependency/*", "Snippet")
            .directory(project.toFile());
    main.environment().remove("LEASEHOLD_PROGRAM");
    main.environment().put("PATH", directory.toString());
    start(main).expect("finished");
  }

  /** Builds a Maven repository from a copy of the sources, as a release does. */
  private Path buildJars() throws Exception {
    Path binaries = directory.resolve("binaries");
    Files.copy(
        PROGRAM, Files.createDirectories(binaries.resolve(Binary.platform())).resolve("leasehold"));
    Path sources = directory.resolve("sources");
    assertThat(
            new ProcessBuilder(
                    "cp", "-R", REPOSITORY.resolve("clients/java").toString(), sources.toString())
                .start()
                .waitFor())
        .isZero();
    Path repository = directory.resolve("repository");
    maven(
        sources,
        "deploy",
        "-pl",
        "leasehold",
        "-am",
        "-Dquick",
        "-Ddist=" + repository,
        "-Dleasehold.binaries=" + binaries);
    return repository;
  }

  /** Runs Maven with a cache of its own, which has no jar of an earlier build. */
  private void maven(Path project, String... arguments) throws Exception {
    ProcessBuilder command =
        new ProcessBuilder(
            "mvn", "--batch-mode", "-Dmaven.repo.local=" + directory.resolve("cache"));
    command.command().addAll(List.of(arguments));
    Child maven = start(command.directory(project.toFile()));
    maven.expect("BUILD SUCCESS");
    assertThat(maven.process.waitFor()).isZero();
  }
}
