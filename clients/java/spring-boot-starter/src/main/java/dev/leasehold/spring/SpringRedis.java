package dev.leasehold.spring;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.springframework.util.StringUtils.trimLeadingCharacter;

import java.io.File;
import java.io.FileNotFoundException;
import java.net.URI;
import java.net.URISyntaxException;
import java.net.URLEncoder;
import java.security.KeyStore;
import java.util.ArrayList;
import java.util.List;
import java.util.Locale;
import java.util.Objects;
import java.util.Optional;
import java.util.StringJoiner;
import org.apache.commons.logging.Log;
import org.apache.commons.logging.LogFactory;
import org.jspecify.annotations.Nullable;
import org.springframework.beans.BeansException;
import org.springframework.beans.factory.ListableBeanFactory;
import org.springframework.boot.context.properties.bind.Bindable;
import org.springframework.boot.context.properties.bind.Binder;
import org.springframework.boot.context.properties.source.ConfigurationPropertyName;
import org.springframework.core.env.Environment;
import org.springframework.util.ResourceUtils;

/**
 * Translates the Redis settings of the application into a URL, with Spring Boot's order of
 * precedence.
 *
 * <p>The starter uses it if neither {@code leasehold.url} nor {@code leasehold.agent} is set.
 */
final class SpringRedis {
  /** A store, its URL without credentials for the log, and the warnings to log if it is chosen. */
  record Store(String url, String description, List<String> warnings) {
    @Override
    public String toString() {
      return description;
    }
  }

  private record Server(String address, String database, String user, String password) {}

  static final String PREFIX = "spring.data.redis.";

  private static final String DEFAULT_KEY_PREFIX = "leasehold:";

  private static final Log LOG = LogFactory.getLog(LeaseholdAutoConfiguration.class);

  private final Binder binder;
  private final StringJoiner options = new StringJoiner("&", "?", "").setEmptyValue("");
  private final List<String> warnings = new ArrayList<>();

  /** Whether the SSL bundle names its own certificate authority, so that none is exported. */
  private boolean hasAuthority;

  /** The certificates that a connection-details bean trusts instead of the JVM's. */
  private final @Nullable KeyStore trustStore;

  private SpringRedis(Binder binder, @Nullable KeyStore trustStore) {
    this.binder = binder;
    this.trustStore = trustStore;
  }

  /** Chooses between the properties and a connection-details bean, and logs the choice. */
  static String url(Environment environment, ListableBeanFactory beans) {
    Optional<Store> ofProperties = store(environment);
    if (ofProperties.isPresent()) {
      // The properties win over the bean. Running instances lock in this server, so another choice
      // would let a new instance hold a lock beside them during an upgrade.
      warnIfBeanDiffers(ofProperties.get(), environment, beans);
      LOG.info("locks are stored in " + ofProperties.get() + ", from spring.data.redis.*");
      ofProperties.get().warnings().forEach(LOG::warn);
      return ofProperties.get().url();
    }

    // There is no default store: with a local file or localhost, each host would get its own locks.
    Store ofBean =
        storeOfBean(environment, beans)
            .orElseThrow(() ->
                new IllegalStateException(
                    "set leasehold.url to the store of the locks, such as redis://localhost, or to memory: in tests; or name a server in spring.data.redis.*"));
    LOG.info("locks are stored in " + ofBean + ", from the connection-details bean");
    ofBean.warnings().forEach(LOG::warn);
    return ofBean.url();
  }

  private static void warnIfBeanDiffers(
      Store ofProperties, Environment environment, ListableBeanFactory beans) {
    String ofBean;
    try {
      Store store = storeOfBean(environment, beans).orElse(ofProperties);
      if (store.url().equals(ofProperties.url())) {
        return;
      }
      boolean isSameServer = store.description().equals(ofProperties.description());
      ofBean = isSameServer ? "other credentials or certificates" : store.description();
    } catch (IllegalStateException | BeansException unusable) {
      ofBean = "settings that the starter cannot use";
    }

    LOG.warn(
        "locks are stored in %s, from spring.data.redis.*, but the application's connection-details bean has %s: set leasehold.url, or remove the properties to follow the bean; stop all instances before the store changes"
            .formatted(ofProperties, ofBean));
  }

  private static Optional<Store> storeOfBean(Environment environment, ListableBeanFactory beans) {
    return RedisDetails.find(beans)
        .flatMap(details ->
            new SpringRedis(details.asProperties(environment), details.trustStore()).store());
  }

  /** Returns nothing if the properties name no server, and so rely on the default. */
  static Optional<Store> store(Environment environment) {
    return new SpringRedis(Binder.get(environment), null).store();
  }

  private Optional<Store> store() {
    String url = text(PREFIX + "url");
    Server server = url.isEmpty() ? fromProperties() : fromUrl(url);
    String scheme = configureTls() || url.startsWith("rediss:") ? "rediss" : "redis";
    String master = text(PREFIX + "sentinel.master");
    String place;
    if (!master.isEmpty() || !nodes("sentinel").isEmpty()) {
      if (master.isEmpty() || nodes("sentinel").isEmpty()) {
        throw unusable("sentinel needs both master and nodes");
      }
      warnIfUnexpanded(master);
      scheme += "+sentinel";
      place = nodes("sentinel") + "/" + encode(master) + "/" + server.database;
      option("sentinel_user", text(PREFIX + "sentinel.username"));
      option("sentinel_password", secret(PREFIX + "sentinel.password"));
    } else if (!nodes("cluster").isEmpty()) {
      scheme += "+cluster";
      place = nodes("cluster");
    } else if (!nodes("masterreplica").isEmpty()) {
      throw unusable("masterreplica.nodes does not say which server is the primary");
    } else if (!server.address.isEmpty()) {
      place = server.address + "/" + server.database;
    } else {
      return Optional.empty();
    }

    if (scheme.startsWith("rediss") && !hasAuthority) {
      TrustedCertificates.export(trustStore).ifPresent(file -> option("ca", file.toString()));
    }

    // Like Lettuce, this logs in only with a password.
    String login =
        server.password.isEmpty() ? "" : encode(server.user) + ":" + encode(server.password) + "@";
    String description = scheme + "://" + place;
    return Optional.of(new Store(scheme + "://" + login + place + options, description, warnings));
  }

  /** The agent warns about a placeholder in a URL, but it receives this name percent-encoded. */
  private void warnIfUnexpanded(String master) {
    if (master.matches(".*\\$\\{.*}.*")) {
      warnings.add(
          "the name of the Sentinel master contains an unexpanded ${...}: define the variable, or write its value");
    }
  }

  private Server fromProperties() {
    String host = text(PREFIX + "host");
    int port = binder.bind(PREFIX + "port", Integer.class).orElseGet(() -> 6379);
    return new Server(
        host.isEmpty() ? "" : bracketIpv6(host) + ":" + port,
        String.valueOf(binder.bind(PREFIX + "database", Integer.class).orElseGet(() -> 0)),
        text(PREFIX + "username"),
        secret(PREFIX + "password"));
  }

  static String bracketIpv6(String host) {
    return host.contains(":") && !host.startsWith("[") ? "[" + host + "]" : host;
  }

  /** A URL replaces the host, the port, the database and the credentials. */
  private Server fromUrl(String url) {
    URI uri;
    try {
      uri = new URI(url);
    } catch (URISyntaxException quotesThePassword) {
      throw unusable("url is malformed: " + quotesThePassword.getReason());
    }
    if (uri.getHost() == null || !url.matches("rediss?://.*")) {
      throw unusable("url must have the form redis://HOST or rediss://HOST");
    }

    String login = Objects.requireNonNullElse(uri.getUserInfo(), "");
    int colon = login.indexOf(':');
    String path = uri.getPath().replaceFirst("^/", "");
    String database = path.isEmpty() ? "0" : path;
    warnOfIgnoredSettings(uri, database);

    return new Server(
        uri.getHost() + ":" + (uri.getPort() < 0 ? 6379 : uri.getPort()),
        database,
        login.substring(0, Math.max(colon, 0)),
        login.substring(colon + 1));
  }

  /**
   * Warns about settings that seem to select other locks than the URL's path does. Applying them
   * would separate this instance from the running ones, which ignore them.
   */
  private void warnOfIgnoredSettings(URI uri, String database) {
    String inDatabase = "are in database " + database + ", as the URL's path implies";
    if (isOtherDatabase(text(PREFIX + "database"), database)) {
      warnOfIgnored(PREFIX + "database beside " + PREFIX + "url", inDatabase);
    }

    for (String parameter : Objects.requireNonNullElse(uri.getQuery(), "").split("&", -1)) {
      String[] parts = parameter.split("=", 2);
      String name = parts[0].strip().toLowerCase(Locale.ROOT);
      String value = parts.length == 2 ? parts[1].strip() : "";
      String setting = "the option " + name + " in " + PREFIX + "url";

      if (name.equals("prefix") && !value.equals(DEFAULT_KEY_PREFIX)) {
        warnOfIgnored(setting, "have the prefix \"" + DEFAULT_KEY_PREFIX + "\"");
      }
      if (name.equals("replicas") && text("leasehold.replicas").isEmpty()) {
        warnings.add(setting + " is ignored: set leasehold.replicas instead");
      }
      if ((name.equals("db") || name.equals("database")) && isOtherDatabase(value, database)) {
        warnOfIgnored(setting, inDatabase);
      }
    }
  }

  private boolean isOtherDatabase(String ignored, String used) {
    // In a cluster, all locks are in one database, whatever the settings say.
    if (ignored.isEmpty() || !nodes("cluster").isEmpty()) {
      return false;
    }
    return !trimLeadingCharacter(ignored, '0').equals(trimLeadingCharacter(used, '0'));
  }

  private void warnOfIgnored(String setting, String effect) {
    warnings.add(
        "%s is ignored, so the locks %s: remove the setting, or set leasehold.url; stop all instances before the store changes"
            .formatted(setting, effect));
  }

  /** Returns whether TLS is enabled, and passes on the files of its bundle. */
  private boolean configureTls() {
    String bundle = text(PREFIX + "ssl.bundle");
    if (!binder.bind(PREFIX + "ssl.enabled", Boolean.class).orElseGet(() -> !bundle.isEmpty())) {
      return false;
    }

    if (!bundle.isEmpty()) {
      ConfigurationPropertyName name = ConfigurationPropertyName.adapt(bundle, '.');
      String pem = "spring.ssl.bundle.pem." + name;
      String authority = text(pem + ".truststore.certificate");
      String certificate = text(pem + ".keystore.certificate");
      if (authority.isEmpty() && certificate.isEmpty()) {
        throw unusable(
            "ssl.bundle must be a PEM bundle, not a JKS or PKCS #12 one: "
                + pem
                + " names no certificate");
      }
      if (!secret(pem + ".keystore.private-key-password").isEmpty()) {
        throw unusable("ssl.bundle must not have an encrypted private key");
      }

      hasAuthority = !authority.isEmpty();
      option("ca", file(authority));
      option("cert", file(certificate));
      option("key", file(text(pem + ".keystore.private-key")));
    }
    return true;
  }

  /** The agent is another process, so it can read neither a jar nor a property. */
  private static String file(String location) {
    if (location.isEmpty()) {
      return "";
    }

    try {
      File file = ResourceUtils.getFile(location);
      if (file.isFile()) {
        return file.getAbsolutePath();
      }
    } catch (FileNotFoundException e) {
      // The location may be a private key, so no message repeats it.
    }

    throw unusable(
        "ssl.bundle must name PEM files that exist outside of a jar, not contain their text");
  }

  private void option(String name, String value) {
    if (!value.isEmpty()) {
      options.add(name + "=" + encode(value));
    }
  }

  private String nodes(String topology) {
    List<String> nodes =
        binder
            .bind(PREFIX + topology + ".nodes", Bindable.listOf(String.class))
            .orElseGet(List::of);
    return String.join(",", nodes.stream().map(String::strip).toList());
  }

  private String text(String property) {
    return secret(property).strip();
  }

  /** Reads a property without stripping it, since spaces may be part of a password. */
  private String secret(String property) {
    return binder.bind(property, String.class).orElseGet(() -> "");
  }

  private static String encode(String text) {
    return URLEncoder.encode(text, UTF_8).replace("+", "%20");
  }

  private static IllegalStateException unusable(String reason) {
    return new IllegalStateException(
        "set leasehold.url to the store of the locks, since " + PREFIX + reason);
  }
}
