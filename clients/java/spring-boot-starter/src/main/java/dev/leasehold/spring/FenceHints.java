package dev.leasehold.spring;

import java.util.List;
import org.jspecify.annotations.Nullable;
import org.springframework.aot.hint.ExecutableMode;
import org.springframework.aot.hint.RuntimeHints;
import org.springframework.aot.hint.RuntimeHintsRegistrar;

/** Puts what fenced methods need into a native image. */
final class FenceHints implements RuntimeHintsRegistrar {
  @Override
  public void registerHints(RuntimeHints hints, @Nullable ClassLoader loader) {
    hints.resources().registerPattern("dev/leasehold/schema-*.sql");
    hints
        .reflection()
        .registerTypeIfPresent(
            loader,
            "org.springframework.orm.jpa.JpaTransactionManager",
            type -> type.withMethod("getDataSource", List.of(), ExecutableMode.INVOKE));
  }
}
