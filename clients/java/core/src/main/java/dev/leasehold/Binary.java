package dev.leasehold;

import java.io.File;
import java.io.FileInputStream;
import java.io.IOException;
import java.io.InputStream;
import java.lang.ProcessBuilder.Redirect;
import java.lang.module.ModuleFinder;
import java.lang.module.ModuleReader;
import java.lang.module.ModuleReference;
import java.net.URI;
import java.net.URL;
import java.net.URLConnection;
import java.nio.file.DirectoryStream;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.attribute.PosixFilePermissions;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Locale;
import java.util.concurrent.locks.LockSupport;
import org.jspecify.annotations.Nullable;

/** Starts an agent from a named binary, from the one in a jar, or from the one in the PATH. */
final class Binary {
  private static final String UNPACK_REMEDIES =
      "Do one of these: set -Dleasehold.tmpdir to a writable directory that allows execution;"
          + " install the binary and set LEASEHOLD_PROGRAM to its path,"
          + " as `leasehold entrypoint` does in a container;"
          + " or run `leasehold agent --socket PATH` and set LEASEHOLD_AGENT to that path";

  private static final String NOT_EXECUTABLE =
      ". The binary is not executable: run `chmod +x` on it, move it off a noexec mount,"
          + " or name another binary in LEASEHOLD_PROGRAM";

  private static final String NOT_INSTALLED =
      ". Install the binary there, or correct LEASEHOLD_PROGRAM or the option `program`";

  /**
   * An unpacked binary that this JVM keeps open. Its path under {@code /proc} can still be executed
   * after the file has been deleted.
   */
  private record Copy(InputStream file, Path path) {}

  /**
   * The copy from which later agents start, which saves unpacking the binary again. Only Linux has
   * one. Guarded by the class's monitor.
   */
  private static @Nullable Copy shared;

  private Binary() {}

  static ProcessTransport start(@Nullable Path program) throws IOException {
    if (program != null) {
      return startNamed(program);
    }

    URL packed = find();
    if (packed != null) {
      return unpackAndRun(packed);
    }

    try {
      return new ProcessTransport(run("leasehold"));
    } catch (IOException e) {
      if (isDenied(e)) {
        throw new IOException(e.getMessage() + NOT_EXECUTABLE, e);
      }
      throw new IOException(
          "there is no leasehold binary for "
              + platform()
              + " in the class path or the PATH. Add the dependency dev.leasehold:leasehold"
              + " (Linux, macOS and Windows). If you built it yourself without that binary, put"
              + " leasehold on the PATH, or set LEASEHOLD_PROGRAM or LEASEHOLD_AGENT",
          e);
    }
  }

  private static ProcessTransport startNamed(Path program) throws IOException {
    try {
      return new ProcessTransport(run(program.toString()));
    } catch (IOException e) {
      if (!Files.exists(program) && !isDenied(e)) {
        throw new IOException(e.getMessage() + NOT_INSTALLED, e);
      }
      if (!Files.isExecutable(program) || isDenied(e)) {
        throw new IOException(e.getMessage() + NOT_EXECUTABLE, e);
      }
      throw e;
    }
  }

  /** The JDK reports EACCES only as text. */
  private static boolean isDenied(IOException e) {
    String message = String.valueOf(e.getMessage());
    return !Windows.IS_CURRENT && message.contains("error: 13 ");
  }

  static String platform() {
    String system = System.getProperty("os.name").toLowerCase(Locale.ROOT);
    String processor = System.getProperty("os.arch");
    return (system.startsWith("mac") ? "macos" : Windows.IS_CURRENT ? "windows" : system)
        + "-"
        + (processor.equals("amd64") ? "x86_64" : processor);
  }

  private static @Nullable URL find() throws IOException {
    String file = Windows.IS_CURRENT ? "leasehold.exe" : "leasehold";
    String resource = "META-INF/leasehold/" + platform() + "/" + file;

    ClassLoader loader = Binary.class.getClassLoader();
    URL found =
        loader == null ? ClassLoader.getSystemResource(resource) : loader.getResource(resource);
    String modulePath = System.getProperty("jdk.module.path");
    if (found != null || modulePath == null) {
      return found;
    }

    // No module requires the jar with the binary, so the class loader does not know it.
    Path[] entries =
        Arrays.stream(modulePath.split(File.pathSeparator)).map(Path::of).toArray(Path[]::new);
    String name = "dev.leasehold.binary." + platform().replace('-', '.');
    ModuleReference module = ModuleFinder.of(entries).find(name).orElse(null);
    if (module == null) {
      return null;
    }

    try (ModuleReader reader = module.open()) {
      URI uri = reader.find(resource).orElse(null);
      return uri == null ? null : uri.toURL();
    }
  }

  private static synchronized ProcessTransport unpackAndRun(URL packed) throws IOException {
    String chosen = System.getProperty("leasehold.tmpdir");
    List<String> places = chosen != null ? List.of(chosen) : defaultPlaces();
    List<String> failures = new ArrayList<>();
    for (String place : places) {
      try {
        return unpackAndRun(packed, Path.of(place));
      } catch (IOException e) {
        failures.add(place + " (" + e + ")");
      }
    }

    throw new IOException(
        "its binary cannot be unpacked and run in "
            + String.join(" or ", failures)
            + ". "
            + UNPACK_REMEDIES);
  }

  private static List<String> defaultPlaces() {
    return Windows.IS_CURRENT
        ? List.of(Windows.cache())
        : List.of(System.getProperty("java.io.tmpdir"), "/dev/shm");
  }

  private static ProcessTransport unpackAndRun(URL packed, Path place) throws IOException {
    if (Windows.IS_CURRENT) {
      return new ProcessTransport(run(Windows.unpack(packed, place).toString()));
    }

    // A new name with mode 700, so that no other user can plant or replace the file.
    UnpackedBinary binary = new UnpackedBinary(Files.createTempDirectory(place, "leasehold-"));
    try {
      return new ProcessTransport(createAndRun(packed, binary.file()), binary);
    } catch (IOException | RuntimeException | Error e) {
      binary.delete();
      throw e;
    }
  }

  /** Creates {@code file} as a link to the shared copy or as a new copy, and runs it. */
  private static Process createAndRun(URL packed, Path file) throws IOException {
    if (shared != null) {
      try {
        return run(Files.createSymbolicLink(file, shared.path).toString());
      } catch (IOException e) {
        // A sandbox may forbid the way through /proc.
        Files.deleteIfExists(file);
      }
    }

    try (InputStream bytes = open(packed)) {
      Files.copy(bytes, file);
    }

    Files.setPosixFilePermissions(file, PosixFilePermissions.fromString("r-x------"));

    Process agent = runNewFile(file);
    share(file);
    return agent;
  }

  /** Opens the binary past the JDK's cache of jars, which would outlive a web application. */
  static InputStream open(URL packed) throws IOException {
    URLConnection connection = packed.openConnection();
    connection.setUseCaches(false);
    return connection.getInputStream();
  }

  /**
   * Keeps the file open as the shared copy. Java does not reveal the number of a descriptor, so
   * this searches {@code /proc} for the one that refers to the file.
   */
  private static void share(Path file) {
    // Resolve "self" to the id of this process, since a child will open the path.
    try (DirectoryStream<Path> descriptors =
        Files.newDirectoryStream(Path.of("/proc/self/fd").toRealPath())) {
      InputStream opened = new FileInputStream(file.toFile());

      for (Path descriptor : descriptors) {
        if (isSameFile(descriptor, file)) {
          Copy earlier = shared;
          shared = new Copy(opened, descriptor);
          if (earlier != null) {
            earlier.file.close();
          }
          return;
        }
      }
      opened.close();
    } catch (IOException e) {
      // Without /proc, each agent gets a copy of its own.
    }
  }

  private static boolean isSameFile(Path descriptor, Path file) {
    try {
      return Files.isSameFile(descriptor, file);
    } catch (IOException closedMeanwhile) {
      return false;
    }
  }

  /**
   * Runs a file that was just written, and retries for a second while it is "busy": a child that
   * another thread has just forked may still have it open for writing.
   */
  private static Process runNewFile(Path file) throws IOException {
    for (int attempt = 0; ; attempt++) {
      try {
        return run(file.toString());
      } catch (IOException e) {
        if (attempt == 50 || !String.valueOf(e.getMessage()).contains("Text file busy")) {
          throw e;
        }
        LockSupport.parkNanos(20 * Clock.MILLISECOND);
      }
    }
  }

  private static Process run(String program) throws IOException {
    // On Windows, a child that inherits no stream gets a hidden console, which Ctrl-C misses.
    Redirect errors = Windows.IS_CURRENT ? Redirect.DISCARD : Redirect.INHERIT;
    return new ProcessBuilder(program, "agent", "--quiet").redirectError(errors).start();
  }
}
