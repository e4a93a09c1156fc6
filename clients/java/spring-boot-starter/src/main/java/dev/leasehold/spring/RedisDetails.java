package dev.leasehold.spring;

import java.lang.reflect.Method;
import java.security.KeyStore;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import org.jspecify.annotations.Nullable;
import org.springframework.beans.factory.ListableBeanFactory;
import org.springframework.boot.SpringBootVersion;
import org.springframework.boot.context.properties.bind.Binder;
import org.springframework.boot.context.properties.source.MapConfigurationPropertySource;
import org.springframework.boot.ssl.SslBundle;
import org.springframework.core.env.Environment;
import org.springframework.util.ClassUtils;
import org.springframework.util.ReflectionUtils;

/**
 * A connection-details bean for Redis, as Testcontainers and Docker Compose create one. It is read
 * by reflection, since Spring Boot 3 and 4 have different types for it.
 */
final class RedisDetails {
  private static final List<String> TYPES =
      List.of(
          "org.springframework.boot.data.redis.autoconfigure.DataRedisConnectionDetails",
          "org.springframework.boot.autoconfigure.data.redis.RedisConnectionDetails");

  private final Object details;
  private final Map<String, Object> properties = new HashMap<>();

  private RedisDetails(Object details) {
    this.details = details;
  }

  static Optional<RedisDetails> find(ListableBeanFactory beans) {
    for (String name : TYPES) {
      if (!ClassUtils.isPresent(name, null)) {
        continue;
      }

      Class<?> type = ClassUtils.resolveClassName(name, null);
      Object bean = beans.getBeanProvider(type).getIfUnique();

      // Spring Boot's own bean only repeats the properties, with localhost as their default.
      String defaultClass = type.getPackageName() + ".Properties" + type.getSimpleName();
      if (bean != null && !bean.getClass().getName().equals(defaultClass)) {
        return Optional.of(new RedisDetails(bean));
      }
    }

    return Optional.empty();
  }

  /** Returns the {@code spring.data.redis.*} properties that would describe the same server. */
  Binder asProperties(Environment environment) {
    put("username", read(details, "getUsername"));
    put("password", read(details, "getPassword"));
    put("ssl.enabled", sslBundle() != null || usesTlsProperties(environment));

    Object sentinel = read(details, "getSentinel");
    put("sentinel.master", read(sentinel, "getMaster"));
    put("sentinel.nodes", nodes(sentinel));
    put("sentinel.username", read(sentinel, "getUsername"));
    put("sentinel.password", read(sentinel, "getPassword"));

    put("cluster.nodes", nodes(read(details, "getCluster")));
    put("masterreplica.nodes", nodes(read(details, "getMasterReplica")));

    Object topology = topology();
    put("host", read(topology, "getHost"));
    put("port", read(topology, "getPort"));
    put("database", read(topology, "getDatabase"));

    return new Binder(new MapConfigurationPropertySource(properties));
  }

  /** Returns null if the bean trusts the JVM's certificates. */
  @Nullable KeyStore trustStore() {
    SslBundle bundle = sslBundle();
    if (bundle == null) {
      return null;
    }

    if (bundle.getStores().getKeyStore() != null) {
      throw new IllegalStateException(
          "set leasehold.url with ?cert=FILE&key=FILE, since the client certificate of the Redis connection-details bean is not in a PEM file");
    }
    return bundle.getStores().getTrustStore();
  }

  /** Before Spring Boot 3.5, the bean cannot turn TLS on, so the properties do. */
  private static boolean usesTlsProperties(Environment environment) {
    Binder binder = Binder.get(environment);
    boolean hasBundle = binder.bind(SpringRedis.PREFIX + "ssl.bundle", String.class).isBound();

    return SpringBootVersion.getVersion().matches("3\\.[234]\\..*")
        && binder
            .bind(SpringRedis.PREFIX + "ssl.enabled", Boolean.class)
            .orElseGet(() -> hasBundle);
  }

  /** Spring Boot 4 has the SSL bundle on the bean, and 3.5 on the topology. */
  private @Nullable SslBundle sslBundle() {
    Object bundle = read(details, "getSslBundle");
    return (SslBundle) (bundle != null ? bundle : read(topology(), "getSslBundle"));
  }

  private @Nullable Object topology() {
    for (String getter : List.of("getSentinel", "getCluster", "getStandalone")) {
      Object topology = read(details, getter);
      if (topology != null) {
        return topology;
      }
    }
    return null;
  }

  private static @Nullable String nodes(@Nullable Object topology) {
    if (!(read(topology, "getNodes") instanceof List<?> nodes)) {
      return null;
    }

    List<String> addresses = new ArrayList<>();
    for (Object node : nodes) {
      addresses.add(
          SpringRedis.bracketIpv6(String.valueOf(read(node, "host"))) + ":" + read(node, "port"));
    }
    return String.join(",", addresses);
  }

  private void put(String property, @Nullable Object value) {
    if (value != null) {
      properties.put(SpringRedis.PREFIX + property, value);
    }
  }

  /** Returns null if there is no target, or its type lacks the getter. */
  private static @Nullable Object read(@Nullable Object target, String getter) {
    Method method =
        target == null ? null : ClassUtils.getMethodIfAvailable(target.getClass(), getter);
    if (method == null) {
      return null;
    }

    ReflectionUtils.makeAccessible(method);
    return ReflectionUtils.invokeMethod(method, target);
  }
}
