package dev.leasehold;

import java.io.IOException;
import java.io.InputStream;
import java.net.URL;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Arrays;
import java.util.Objects;
import java.util.zip.CRC32;

/** Unpacks the binary on Windows, which cannot delete the file of a running program. */
final class Windows {
  static final boolean IS_CURRENT = System.getProperty("os.name").startsWith("Windows");

  private Windows() {}

  /** Returns a directory of this user, unlike {@code java.io.tmpdir} in a service. */
  static String cache() {
    String home = Path.of(System.getProperty("user.home"), "AppData", "Local").toString();
    String local = Objects.requireNonNullElse(System.getenv("LOCALAPPDATA"), "");
    return Path.of(local.isBlank() ? home : local, "leasehold", "bin").toString();
  }

  /** Returns a copy of the binary under {@code place}, which all processes share. */
  static Path unpack(URL packed, Path place) throws IOException {
    byte[] binary;
    try (InputStream bytes = Binary.open(packed)) {
      binary = bytes.readAllBytes();
    }

    CRC32 checksum = new CRC32();
    checksum.update(binary);
    Path directory = place.resolve("leasehold-" + Long.toHexString(checksum.getValue()));
    Path file = directory.resolve("leasehold.exe");

    if (Files.exists(file)) {
      if (Arrays.equals(Files.readAllBytes(file), binary)) {
        return file;
      }
      Files.deleteIfExists(file);
    }

    // The file appears only when it is complete, since other processes may start it at once.
    Path draft = Files.createTempFile(Files.createDirectories(directory), "leasehold-", ".tmp");
    try {
      Files.move(Files.write(draft, binary), file);
    } catch (IOException e) {
      // Another process may have been faster.
      if (!Files.exists(file) || !Arrays.equals(Files.readAllBytes(file), binary)) {
        throw e;
      }
    } finally {
      draft.toFile().delete();
    }
    return file;
  }
}
