package dev.leasehold.spring;

import static java.nio.charset.StandardCharsets.US_ASCII;
import static java.nio.file.StandardCopyOption.ATOMIC_MOVE;

import java.io.IOException;
import java.io.UncheckedIOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.security.cert.Certificate;
import java.security.cert.CertificateEncodingException;
import java.util.Base64;
import java.util.Objects;
import java.util.Set;

/** A temporary file with certificates, which every agent of this JVM must be able to read. */
final class PemFile {
  private final Path path;
  private final String content;

  private PemFile(Path path, String content) {
    this.path = path;
    this.content = content;
  }

  static PemFile create(Set<Certificate> certificates)
      throws IOException, CertificateEncodingException {
    Base64.Encoder base64 = Base64.getMimeEncoder(64, new byte[] {'\n'});
    StringBuilder content = new StringBuilder();
    for (Certificate certificate : certificates) {
      content.append("-----BEGIN CERTIFICATE-----\n");
      content.append(base64.encodeToString(certificate.getEncoded()));
      content.append("\n-----END CERTIFICATE-----\n");
    }

    // The file must last as long as the JVM, since an agent that dies is started again.
    Path path = Files.createTempFile("leasehold-trust-", ".pem");
    path.toFile().deleteOnExit();
    Files.writeString(path, content, US_ASCII);
    return new PemFile(path, content.toString());
  }

  Path path() {
    return path;
  }

  /**
   * Writes the file again if it is gone or has changed, as after a cleaner of temporary files. Only
   * a new agent needs this, since a running one keeps the certificates that it has read.
   */
  synchronized void restore() {
    // An intact file must keep working when its disk is full.
    if (isIntact()) {
      return;
    }

    try {
      replace();
    } catch (IOException e) {
      throw new UncheckedIOException(
          "the exported trust store " + path + " cannot be written again: " + e, e);
    }
  }

  private boolean isIntact() {
    try {
      return Files.isRegularFile(path) && Files.readString(path, US_ASCII).equals(content);
    } catch (IOException unreadable) {
      return false;
    }
  }

  /** A rename shows no agent a partial file, and follows no link that has taken the file's name. */
  private void replace() throws IOException {
    Path directory = Objects.requireNonNull(path.toAbsolutePath().getParent());
    Files.createDirectories(directory);

    Path draft = Files.createTempFile(directory, "leasehold-trust-", ".tmp");
    try {
      Files.writeString(draft, content, US_ASCII);
      Files.move(draft, path, ATOMIC_MOVE);
    } finally {
      Files.deleteIfExists(draft);
    }
  }
}
