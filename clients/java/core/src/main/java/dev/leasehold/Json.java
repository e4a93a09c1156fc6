package dev.leasehold;

import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import org.jspecify.annotations.Nullable;

/** The part of JSON that the agent's protocol needs, so that this jar has no dependency. */
final class Json {
  private final String text;
  private int at;

  private Json(String text) {
    this.text = text;
  }

  /** Parses one object. Throws a {@link RuntimeException} if the line is anything else. */
  static Message parse(String line) {
    Json parser = new Json(line);
    parser.expect('{');
    return parser.object();
  }

  static String quote(String value) {
    StringBuilder out = new StringBuilder(value.length() + 2).append('"');
    for (int i = 0; i < value.length(); ) {
      int c = value.codePointAt(i);
      i += Character.charCount(c);
      if (c == '"' || c == '\\') {
        out.append('\\').append((char) c);
      } else if (c < ' ') {
        out.append(String.format("\\u%04x", c));
      } else if (c >= Character.MIN_SURROGATE && c <= Character.MAX_SURROGATE) {
        // UTF-8 would turn it into '?', so that two names would share a lock.
        throw new InvalidRequestException("a name or label contains half of a surrogate pair");
      } else {
        out.appendCodePoint(c);
      }
    }

    return out.append('"').toString();
  }

  private @Nullable Object value() {
    if (accept('"')) {
      return string();
    }
    if (accept('{')) {
      return object();
    }
    return accept('[') ? array() : literal();
  }

  private Message object() {
    Map<String, Object> fields = new HashMap<>();
    while (!accept('}')) {
      accept(',');
      expect('"');
      String key = string();
      expect(':');
      Object value = value();
      if (value != null) {
        fields.put(key, value);
      }
    }

    return new Message(fields);
  }

  private List<Object> array() {
    List<Object> items = new ArrayList<>();
    while (!accept(']')) {
      accept(',');
      Object item = value();
      if (item != null) {
        items.add(item);
      }
    }
    return items;
  }

  private String string() {
    StringBuilder out = new StringBuilder();
    for (int from = at; ; ) {
      char c = text.charAt(at++);
      if (c == '"') {
        return out.isEmpty() ? text.substring(from, at - 1) : out + text.substring(from, at - 1);
      }
      if (c == '\\') {
        out.append(text, from, at - 1).append(escaped());
        from = at;
      }
    }
  }

  private char escaped() {
    char c = text.charAt(at++);
    if (c == 'u') {
      at += 4;
      return (char) Integer.parseInt(text, at - 4, at, 16);
    }
    int index = "bfnrt".indexOf(c);
    return index < 0 ? c : "\b\f\n\r\t".charAt(index);
  }

  private @Nullable Object literal() {
    int from = at;
    while (",]} ".indexOf(text.charAt(at)) < 0) {
      at++;
    }
    String word = text.substring(from, at);
    return switch (word) {
      case "null" -> null;
      case "true", "false" -> Boolean.valueOf(word);
      default -> number(word);
    };
  }

  private static long number(String word) {
    try {
      return Long.parseUnsignedLong(word);
    } catch (NumberFormatException e) {
      return (long) Double.parseDouble(word); // no field that this client reads has a fraction
    }
  }

  private boolean accept(char c) {
    while (text.charAt(at) <= ' ') {
      at++;
    }
    boolean found = text.charAt(at) == c;
    at += found ? 1 : 0;
    return found;
  }

  private void expect(char c) {
    if (!accept(c)) {
      throw new IllegalArgumentException("expected " + c + " at column " + at);
    }
  }
}
