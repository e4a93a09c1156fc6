package dev.leasehold.spring;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Set;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

/** What may have taken the place of an exported trust store. */
class PemFileTest {
  @Test
  void anIntactFileIsNotWrittenAgain() throws Exception {
    PemFile file = PemFile.create(Set.of());
    Object inode = Files.getAttribute(file.path(), "unix:ino");

    file.restore();

    assertThat(Files.getAttribute(file.path(), "unix:ino")).isEqualTo(inode);
  }

  @Test
  void aLinkIsReplacedAndItsTargetIsKept(@TempDir Path directory) throws Exception {
    PemFile file = PemFile.create(Set.of());
    Path target = Files.writeString(directory.resolve("other.pem"), "other");
    Files.delete(file.path());
    Files.createSymbolicLink(file.path(), target);

    file.restore();

    assertThat(file.path()).isEmptyFile();
    assertThat(target).hasContent("other");
  }

  @Test
  void aFileThatCannotBeReplacedIsNamed() throws Exception {
    PemFile file = PemFile.create(Set.of());
    Files.delete(file.path());
    Files.createDirectory(file.path());

    assertThatThrownBy(file::restore)
        .hasMessageContaining("trust store " + file.path() + " cannot be written again");
  }
}
