package dev.leasehold.spring;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.net.URLEncoder;
import org.jspecify.annotations.Nullable;
import org.springframework.boot.context.properties.bind.Binder;
import org.springframework.core.env.Environment;

/**
 * The property {@code leasehold.replicas}, which becomes the option {@code replicas} of the store's
 * URL. The agent validates it.
 */
final class ReplicasProperty {
  private static final String NAME = "leasehold.replicas";

  private ReplicasProperty() {}

  /** Returns the URL with the option if the property is set. A shared agent may have no URL. */
  static @Nullable String addTo(@Nullable String url, Environment environment) {
    String replicas = Binder.get(environment).bind(NAME, String.class).orElseGet(() -> "").strip();
    if (replicas.isEmpty()) {
      return url;
    }
    if (url == null || url.isBlank()) {
      throw new IllegalStateException(
          NAME + " cannot change the store of leasehold.agent: add replicas to the agent's URL");
    }

    // Options precede a fragment such as #insecure.
    String[] parts = url.strip().split("#(?=insecure$)", 2);
    String separator = parts[0].contains("?") ? "&" : "?";
    String fragment = parts.length == 2 ? "#" + parts[1] : "";
    return parts[0] + separator + "replicas=" + URLEncoder.encode(replicas, UTF_8) + fragment;
  }
}
