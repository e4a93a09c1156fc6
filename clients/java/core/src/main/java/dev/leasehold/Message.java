package dev.leasehold;

import java.util.List;
import java.util.Map;
import org.jspecify.annotations.Nullable;

/** A JSON object from the agent. A field that is {@code null} counts as absent. */
record Message(Map<String, Object> fields) {
  /** The code of an error whose {@code max_ttl_ms} is the store's limit on a lease. */
  static final String TTL_TOO_LONG = "ttl_too_long";

  /** The code of an error for a lock that a {@code leasehold run} above this process holds. */
  static final String UNDER_RUN = "under_run";

  /** Returns an error that stands in for a response that will not come. */
  static Message unavailable(String why) {
    return new Message(Map.of("error", "unavailable", "message", why));
  }

  /** Returns an error for an agent that lacks what the client needs. */
  static Message unsupported(String why) {
    return new Message(Map.of("error", "unsupported", "message", why));
  }

  boolean has(String key) {
    return fields.containsKey(key);
  }

  /** Returns 0 if the field is absent. */
  long number(String key) {
    return fields.get(key) instanceof Long number ? number : 0;
  }

  @Nullable String text(String key) {
    return fields.get(key) instanceof String text ? text : null;
  }

  String text(String key, String otherwise) {
    return fields.get(key) instanceof String text ? text : otherwise;
  }

  Message object(String key) {
    return fields.get(key) instanceof Message object ? object : new Message(Map.of());
  }

  <T> List<T> list(String key, Class<T> type) {
    return fields.get(key) instanceof List<?> items
        ? items.stream().map(type::cast).toList()
        : List.of();
  }

  /** Returns for how many nanoseconds after its request this response confirms a hold, or 0. */
  long validity() {
    return number("for_ms") * Clock.MILLISECOND;
  }

  boolean isError() {
    return has("error");
  }

  boolean hasCode(String code) {
    return code.equals(text("code"));
  }

  LeaseholdException toException() {
    String message = text("message", "the agent gave no reason");
    if (hasCode("unknown_field") || hasCode("unknown_op")) {
      return new UnsupportedRequestException(
          "the agent is older than this client: upgrade it (" + message + ")");
    }

    return switch (text("error", "")) {
      case "config" -> new InvalidRequestException(message);
      case "deadlock" -> new DeadlockException(message);
      case "permission" -> new PermissionDeniedException(message);
      case "unavailable" -> new UnavailableException(message);
      case "unsupported" -> new UnsupportedRequestException(message);
      default -> new LeaseholdException(message);
    };
  }
}
