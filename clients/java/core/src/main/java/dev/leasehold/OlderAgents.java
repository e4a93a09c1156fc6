package dev.leasehold;

import java.math.BigDecimal;
import java.util.HashMap;
import java.util.Map;
import java.util.Objects;
import java.util.regex.Matcher;
import java.util.regex.Pattern;

/**
 * Derives from an older agent's text what a newer one reports as a value. No other class may depend
 * on the wording of a message.
 */
final class OlderAgents {
  /** How Redlock names its limit when it rejects a TTL. */
  private static final Pattern TTL_LIMIT =
      Pattern.compile("is longer than ([0-9]+(?:\\.[0-9]+)?)(m?s)\\b.*max_ttl");

  private static final Pattern UNKNOWN_FIELD = Pattern.compile("unknown field(?: `([^`]*)`)?");

  private OlderAgents() {}

  /** Adds the code that agents up to 0.10.0 leave out of an error, if this client acts on it. */
  static Message withCode(Message error) {
    if (error.has("code")) {
      return error;
    }

    Map<String, Object> fields = new HashMap<>(error.fields());
    fields.putAll(deriveCode(error.text("message", "")));
    return new Message(fields);
  }

  private static Map<String, Object> deriveCode(String text) {
    Matcher limit = TTL_LIMIT.matcher(text);
    if (limit.find()) {
      BigDecimal amount = new BigDecimal(limit.group(1));
      BigDecimal millis = limit.group(2).equals("s") ? amount.movePointRight(3) : amount;
      return Map.of("code", Message.TTL_TOO_LONG, "max_ttl_ms", millis.longValue());
    }

    Matcher unknown = UNKNOWN_FIELD.matcher(text);
    if (unknown.find()) {
      String field = Objects.requireNonNullElse(unknown.group(1), "");
      return Map.of("code", Message.UNKNOWN_FIELD, "field", field);
    }

    return Map.of();
  }
}
