package dev.leasehold.spring;

import java.util.List;
import org.jspecify.annotations.Nullable;
import org.springframework.aot.hint.ExecutableMode;
import org.springframework.aot.hint.RuntimeHints;
import org.springframework.aot.hint.RuntimeHintsRegistrar;
import org.springframework.aot.hint.TypeReference;
import org.springframework.util.ClassUtils;

/** Puts what fences and the guards of transactions need into a native image. */
final class FenceHints implements RuntimeHintsRegistrar {
  private static final String DATA_SOURCES = "org.springframework.jdbc.datasource.";

  @Override
  public void registerHints(RuntimeHints hints, @Nullable ClassLoader loader) {
    hints.resources().registerPattern("dev/leasehold/schema-*.sql");
    hints
        .reflection()
        .registerTypeIfPresent(
            loader,
            "org.springframework.orm.jpa.JpaTransactionManager",
            type -> type.withMethod("getDataSource", List.of(), ExecutableMode.INVOKE));

    registerRouting(hints, loader);
    registerMybatis(hints, loader);
  }

  private static void registerMybatis(RuntimeHints hints, @Nullable ClassLoader loader) {
    hints
        .reflection()
        .registerTypeIfPresent(
            loader,
            "org.mybatis.spring.SqlSessionHolder",
            type ->
                type.withMethod("getSqlSession", List.of(), ExecutableMode.INVOKE)
                    .withMethod("getExecutorType", List.of(), ExecutableMode.INVOKE))
        .registerTypeIfPresent(
            loader,
            "org.apache.ibatis.session.defaults.DefaultSqlSession",
            type -> type.withMethod("clearCache", List.of(), ExecutableMode.INVOKE));
  }

  private static void registerRouting(RuntimeHints hints, @Nullable ClassLoader loader) {
    if (!ClassUtils.isPresent(DATA_SOURCES + "ConnectionHolder", loader)) {
      return;
    }

    List<TypeReference> connection = List.of(TypeReference.of("java.sql.Connection"));
    hints.proxies().registerJdkProxy(TypeReference.of(DATA_SOURCES + "ConnectionProxy"));
    hints.proxies().registerJdkProxy(TypeReference.of("java.sql.Statement"));
    hints
        .reflection()
        .registerType(
            TypeReference.of(DATA_SOURCES + "ConnectionHolder"),
            type -> type.withMethod("setConnection", connection, ExecutableMode.INVOKE))
        .registerType(
            TypeReference.of(DATA_SOURCES + "lookup.AbstractRoutingDataSource"),
            type ->
                type.withMethod("determineCurrentLookupKey", List.of(), ExecutableMode.INVOKE)
                    .withMethod("determineTargetDataSource", List.of(), ExecutableMode.INVOKE));
  }
}
