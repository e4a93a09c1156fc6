package dev.leasehold.spring;

import static org.assertj.core.api.Assertions.assertThat;

import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.stream.Stream;
import org.springframework.util.FileSystemUtils;

/** Builds applications on the jars, outside the checkout, as a user does. */
final class Projects {
  static final String JAVA = Path.of(System.getProperty("java.home"), "bin", "java").toString();

  private static Path root;

  private Projects() {}

  static String[] springBootVersions() {
    return System.getProperty("spring-boot.versions").split(",");
  }

  /** Returns a path beside the Maven repository with our jars, which the first call builds. */
  static synchronized Path directory(String name) throws Exception {
    if (root == null) {
      root = Files.createTempDirectory("leasehold-projects");
      Runtime.getRuntime().addShutdownHook(new Thread(Projects::deleteAll));
      install();
    }
    return root.resolve(name);
  }

  private static void deleteAll() {
    try {
      FileSystemUtils.deleteRecursively(root); // this follows no link
    } catch (IOException e) {
      e.printStackTrace();
    }
  }

  private static void install() throws Exception {
    // A repository that shares the usual one's downloads, but gets our jars for itself.
    Path repository = Files.createDirectory(root.resolve("repository"));
    try (Stream<Path> groups = Files.list(Path.of(System.getProperty("localRepository")))) {
      for (Path group : groups.filter(path -> !path.endsWith("dev")).toList()) {
        Files.createSymbolicLink(repository.resolve(group.getFileName()), group);
      }
    }
    String system = System.getProperty("os.name").startsWith("Mac") ? "macos" : "linux";
    String processor = System.getProperty("os.arch").replace("amd64", "x86_64");
    Path binaries = root.resolve("binaries");
    Files.copy(
        Path.of(System.getenv("LEASEHOLD_PROGRAM")),
        Files.createDirectories(binaries.resolve(system + "-" + processor)).resolve("leasehold"));
    Path sources = copy(Path.of(".."), root.resolve("sources"));
    maven(sources, "install", "-Dquick", "-Dmaven.test.skip", "-Dleasehold.binaries=" + binaries);
  }

  private static Path copy(Path from, Path to) throws IOException {
    Path source = from.toRealPath();
    try (Stream<Path> files = Files.walk(source)) {
      for (Path file : files.map(source::relativize).toList()) {
        if (!("/" + file + "/").contains("/target/")) {
          Files.copy(source.resolve(file), to.resolve(file));
        }
      }
    }
    return to;
  }

  /** Copies a project from {@code src/test/projects}, and fills in the words in capitals. */
  static Path create(String name, String buildFile, String springBoot) throws Exception {
    Path project = copy(Path.of("src/test/projects", name), directory(name + "-" + springBoot));
    Files.writeString(
        project.resolve(buildFile),
        Files.readString(project.resolve(buildFile))
            .replace("SPRING_BOOT", springBoot)
            .replace("LEASEHOLD", System.getProperty("leasehold.version")));
    return project;
  }

  static void maven(Path project, String... arguments) throws Exception {
    List<String> command = new ArrayList<>(List.of("mvn", "-B", "-q"));
    command.add("-Dmaven.repo.local=" + root.resolve("repository"));
    command.addAll(List.of(arguments));
    run(project, command.toArray(String[]::new));
  }

  /** Returns the output of a command, which must succeed. It uses the binary in the jars. */
  static String run(Path directory, String... command) throws Exception {
    Process process = command(directory, command).start();
    String output = new String(process.getInputStream().readAllBytes());
    assertThat(process.waitFor()).as(output).isZero();
    return output;
  }

  static ProcessBuilder command(Path directory, String... command) {
    ProcessBuilder builder = new ProcessBuilder(command);
    builder.environment().keySet().removeIf(name -> name.startsWith("LEASEHOLD_"));
    return builder.directory(directory.toFile()).redirectErrorStream(true);
  }
}
