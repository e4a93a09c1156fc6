package dev.leasehold.spring;

import org.jspecify.annotations.Nullable;
import org.springframework.boot.SpringBootVersion;
import org.springframework.context.ApplicationContextInitializer;
import org.springframework.context.ConfigurableApplicationContext;

/**
 * Stops an application whose Spring Boot is too old for the starter. Every version loads this class
 * from {@code spring.factories}, even one that would ignore the auto-configuration.
 */
final class SpringBootCheck
    implements ApplicationContextInitializer<ConfigurableApplicationContext> {
  /** Before Spring Boot 3.4.4, Spring cannot read the class files of Java 25. */
  private static final String UNSUPPORTED_VERSIONS = "([12]|3\\.[0-3])\\..*|3\\.4\\.[0-3]\\b.*";

  @Override
  public void initialize(ConfigurableApplicationContext context) {
    verify(SpringBootVersion.getVersion());
  }

  /** Only old versions read their number from a manifest, which a repackaged jar may lack. */
  static void verify(@Nullable String version) {
    if (version == null || version.matches(UNSUPPORTED_VERSIONS)) {
      throw new IllegalStateException(
          "the Leasehold starter needs Spring Boot 3.4.4 or newer, but this is %s: upgrade to 3.5 or 4, or use dev.leasehold:leasehold without the starter"
              .formatted(version == null ? "an older one" : version));
    }
  }
}
