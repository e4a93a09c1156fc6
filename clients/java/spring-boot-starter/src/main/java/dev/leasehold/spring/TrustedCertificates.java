package dev.leasehold.spring;

import java.io.BufferedInputStream;
import java.io.File;
import java.io.IOException;
import java.io.InputStream;
import java.nio.file.Files;
import java.nio.file.Path;
import java.security.GeneralSecurityException;
import java.security.KeyStore;
import java.security.cert.Certificate;
import java.security.cert.CertificateFactory;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.stream.Stream;
import javax.net.ssl.TrustManager;
import javax.net.ssl.TrustManagerFactory;
import javax.net.ssl.X509TrustManager;
import org.apache.commons.logging.LogFactory;
import org.jspecify.annotations.Nullable;

/** Passes a trust store on to the agent, which is another process and reads only PEM files. */
final class TrustedCertificates {
  /** Where Debian, Red Hat, SUSE, Alpine and macOS keep the system's root certificates. */
  private static final List<String> SYSTEM_LOCATIONS =
      List.of(
          "/etc/ssl/certs", "/etc/pki/tls/certs", "/etc/ssl/ca-bundle.pem", "/etc/ssl/cert.pem");

  /** The files that this JVM has written, by their content. */
  private static final Map<Set<Certificate>, PemFile> FILES = new HashMap<>();

  private TrustedCertificates() {}

  /**
   * Returns a file with the certificates of a trust store. For null, it has those of the JVM and of
   * the system, and there is no file if the system's suffice.
   */
  static synchronized Optional<Path> export(@Nullable KeyStore trustStore) {
    try {
      // In the agent, a file replaces the system's certificates. Applications rely on those too, so
      // the JVM's are exported together with them.
      Set<Certificate> certificates = trustStore == null ? ofSystem() : new LinkedHashSet<>();
      if (!certificates.addAll(of(trustStore))) {
        return Optional.empty();
      }

      if (!FILES.containsKey(certificates)) {
        FILES.put(certificates, PemFile.create(certificates));
      }
      return Optional.of(FILES.get(certificates).path());
    } catch (IOException | GeneralSecurityException e) {
      LogFactory.getLog(LeaseholdAutoConfiguration.class)
          .warn(
              "locks trust only the system's certificates, since the trust store cannot be exported: "
                  + e);
      return Optional.empty();
    }
  }

  /** Returns the exported file that this URL names. A URL encodes no character of such a name. */
  static synchronized Optional<PemFile> exportIn(String url) {
    return FILES.values().stream()
        .filter(file -> url.contains(file.path().getFileName().toString()))
        .findAny();
  }

  private static List<Certificate> of(@Nullable KeyStore trustStore)
      throws GeneralSecurityException {
    TrustManagerFactory factory =
        TrustManagerFactory.getInstance(TrustManagerFactory.getDefaultAlgorithm());
    factory.init(trustStore);

    List<Certificate> certificates = new ArrayList<>();
    for (TrustManager manager : factory.getTrustManagers()) {
      if (manager instanceof X509TrustManager x509) {
        certificates.addAll(List.of(x509.getAcceptedIssuers()));
      }
    }
    return certificates;
  }

  private static Set<Certificate> ofSystem() {
    Set<Certificate> certificates = new LinkedHashSet<>();

    for (String location : systemLocations()) {
      for (Path file : filesAt(Path.of(location))) {
        try (InputStream pem = new BufferedInputStream(Files.newInputStream(file))) {
          certificates.addAll(CertificateFactory.getInstance("X.509").generateCertificates(pem));
        } catch (IOException | GeneralSecurityException e) {
          // Each system has only some of the locations, and keeps other files there too.
        }
      }
    }

    return certificates;
  }

  /** Unlike a {@code File}, a listed path keeps a name that the locale cannot represent. */
  private static List<Path> filesAt(Path location) {
    try (Stream<Path> children = Files.list(location)) {
      return children.toList();
    } catch (IOException notADirectory) {
      return List.of(location);
    }
  }

  /** As in OpenSSL and the agent, two variables replace the usual locations. */
  private static List<String> systemLocations() {
    List<String> locations = new ArrayList<>();
    for (String variable : List.of("SSL_CERT_FILE", "SSL_CERT_DIR")) {
      String value = System.getenv(variable);
      if (value != null && !value.isEmpty()) {
        locations.addAll(List.of(value.split(File.pathSeparator, -1)));
      }
    }
    return locations.isEmpty() ? SYSTEM_LOCATIONS : locations;
  }
}
