package dev.leasehold;

import java.nio.file.Path;
import java.util.concurrent.atomic.AtomicBoolean;

/** The temporary file from which an agent starts, alone in a directory of its own. */
final class UnpackedBinary {
  private final Path directory;
  private final AtomicBoolean isDeleted = new AtomicBoolean();

  UnpackedBinary(Path directory) {
    this.directory = directory;
  }

  Path file() {
    return directory.resolve("leasehold");
  }

  /** Deletes the file and its directory. Later calls do nothing. */
  void delete() {
    if (isDeleted.compareAndSet(false, true)) {
      file().toFile().delete();
      directory.toFile().delete();
    }
  }
}
