package dev.leasehold;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;
import static org.junit.jupiter.api.Assumptions.assumeTrue;

import dev.leasehold.testkit.RedisServer;
import java.io.IOException;
import java.net.StandardProtocolFamily;
import java.net.UnixDomainSocketAddress;
import java.nio.channels.ServerSocketChannel;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.Set;
import java.util.jar.Attributes;
import java.util.jar.JarEntry;
import java.util.jar.JarOutputStream;
import java.util.jar.Manifest;
import java.util.zip.Deflater;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

/** Unpacks the binary from a jar, in a JVM that has no other. */
class BinaryTest extends Fixture {
  @TempDir Path directory;

  private Path jar() throws IOException {
    return jarWith(PROGRAM);
  }

  private Path jarWith(Path binary) throws IOException {
    Path jar = directory.resolve("binary.jar");
    Manifest manifest = new Manifest();
    manifest.getMainAttributes().put(Attributes.Name.MANIFEST_VERSION, "1.0");
    manifest
        .getMainAttributes()
        .putValue(
            "Automatic-Module-Name", "dev.leasehold.binary." + Binary.platform().replace('-', '.'));
    try (JarOutputStream out =
        new JarOutputStream(
            new java.io.BufferedOutputStream(Files.newOutputStream(jar)), manifest)) {
      out.setLevel(Deflater.NO_COMPRESSION);
      out.putNextEntry(new JarEntry("META-INF/leasehold/" + Binary.platform() + "/leasehold"));
      Files.copy(binary, out);
    }
    return jar;
  }

  private ProcessBuilder holder(String... options) throws IOException {
    return program("hold", options);
  }

  private ProcessBuilder program(String scenario, String... options) throws IOException {
    ProcessBuilder command = Child.java(options);
    command
        .command()
        .addAll(
            List.of(
                "-Dleasehold.tmpdir=" + Files.createDirectory(directory.resolve("tmp")),
                Programs.class.getName(),
                scenario,
                "memory:",
                name));
    command.environment().remove("LEASEHOLD_PROGRAM");
    return command;
  }

  @ParameterizedTest
  @ValueSource(booleans = {false, true})
  void theAgentRunsFromAJarAndLeavesNoFile(boolean isModule) throws Exception {
    ProcessBuilder command = isModule ? holder("--module-path", jar().toString()) : holder();
    if (!isModule) {
      command.environment().merge("CLASSPATH", ":" + jar(), String::concat);
    }
    command.environment().put("PATH", directory.toString());

    start(command).expect("held");

    assertThat(directory.resolve("tmp")).isEmptyDirectory();
  }

  @ParameterizedTest
  @ValueSource(booleans = {false, true})
  void theBinaryStaysUntilTheAgentHasResponded(boolean isInMemory) throws Exception {
    // Like macOS, this script looks for its own file after the process has been created.
    String script =
        """
        #!/bin/sh
        read -r hello
        [ -e "$0" ] || exit 1
        { printf '%%s\\n' "$hello"; cat; } | '%s' "$@"
        """
            .formatted(PROGRAM);
    Path jar = jarWith(Files.writeString(directory.resolve("script"), script));

    // The clients of `memory:` share an agent, whose output another class reads.
    ProcessBuilder command = holder("--module-path", jar.toString());
    if (!isInMemory) {
      Collections.replaceAll(command.command(), "memory:", RedisServer.shared().url());
    }

    start(command).expect("held");

    assertThat(directory.resolve("tmp")).isEmptyDirectory();
  }

  @Test
  void anAgentThatExitsWithoutAResponseLeavesNoFile() throws Exception {
    Path jar = jarWith(Files.writeString(directory.resolve("script"), "#!/bin/sh\nexit 1\n"));

    Child jvm = start(holder("--module-path", jar.toString()));
    jvm.expect("UnavailableException");
    jvm.process.waitFor();

    assertThat(directory.resolve("tmp")).isEmptyDirectory();
  }

  @Test
  void allClientsOfAJvmShareOneCopy() throws Exception {
    Child jvm = start(program("clients", "--module-path", jar().toString()));

    jvm.expect("connected");

    List<Object> files = new ArrayList<>();
    for (ProcessHandle agent : jvm.process.children().toList()) {
      files.add(Files.getAttribute(Path.of("/proc/" + agent.pid() + "/exe"), "unix:ino"));
    }
    assertThat(files).hasSize(3).containsOnly(files.get(0));
    assertThat(directory.resolve("tmp")).isEmptyDirectory();
  }

  @Test
  void theClientComesWithItsLicences() {
    for (String licence : List.of("LICENSE-MIT", "LICENSE-APACHE")) {
      assertThat(Child.classesOf(Leasehold.class).resolve("META-INF/" + licence))
          .hasSameTextualContentAs(REPOSITORY.resolve(licence));
    }
  }

  @ParameterizedTest
  @ValueSource(strings = {"noexec", "ro"})
  void aFileSystemThatRejectsTheBinaryIsReportedWithRemedies(String option) throws Exception {
    String probe = "unshare --map-root-user --mount true";
    assumeTrue(
        new ProcessBuilder("sh", "-c", probe).start().waitFor() == 0,
        "this test needs user namespaces, which a chroot or a container may forbid");

    ProcessBuilder command = holder("--module-path", jar().toString());
    String mount = "mount -t tmpfs -o " + option + " none \"$0\" && exec \"$@\"";
    command
        .command()
        .addAll(
            0,
            List.of(
                "unshare",
                "--map-root-user",
                "--mount",
                "sh",
                "-c",
                mount,
                directory.resolve("tmp").toString()));

    assertThat(start(command).expect("UnavailableException"))
        .contains("leasehold.tmpdir", "LEASEHOLD_PROGRAM", "LEASEHOLD_AGENT");
  }

  @Test
  void aMissingOrNonExecutableBinaryIsReportedWithItsRemedy() throws Exception {
    Path text = Files.createFile(directory.resolve("text"));

    assertThatThrownBy(() -> Binary.start(text)).hasMessageContaining("chmod +x");
    assertThatThrownBy(() -> Binary.start(directory.resolve("missing")))
        .hasMessageContaining("Install the binary there");
  }

  @Test
  void aSocketWithoutPermissionIsReportedWithItsRemedy() throws Exception {
    // In a user namespace without a mapping, even root is subject to a file's mode.
    assumeTrue(
        new ProcessBuilder("sh", "-c", "unshare --user true").start().waitFor() == 0,
        "this test needs user namespaces, which a chroot or a container may forbid");
    Path socket = directory.resolve("socket");
    ProcessBuilder command = holder();
    command.command().addAll(0, List.of("unshare", "--user"));
    command.environment().put("LEASEHOLD_AGENT", socket.toString());

    try (ServerSocketChannel agent = ServerSocketChannel.open(StandardProtocolFamily.UNIX)) {
      agent.bind(UnixDomainSocketAddress.of(socket));
      Files.setPosixFilePermissions(socket, Set.of());

      assertThat(start(command).expect("UnavailableException")).contains("--mode 660");
    }
  }

  @Test
  void withoutABinaryTheErrorNamesTheDependency() throws Exception {
    ProcessBuilder command = holder();
    command.environment().put("PATH", directory.toString());

    assertThat(start(command).expect("UnavailableException")).contains("dev.leasehold:leasehold");
  }
}
