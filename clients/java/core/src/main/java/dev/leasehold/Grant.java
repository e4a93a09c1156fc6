package dev.leasehold;

import java.util.HashMap;
import java.util.List;
import java.util.Map;
import org.jspecify.annotations.Nullable;

/**
 * The tokens and claims in the response that granted a hold. The response for a single lock may
 * leave out its name, so the methods take the hold's first name.
 */
record Grant(Message response) {
  /** Stands in while a hold is waiting. */
  static final Grant NONE = new Grant(new Message(Map.of()));

  long token() {
    return Long.parseUnsignedLong(response.text("token", ""));
  }

  /** Returns whether this grants a set of locks that includes {@code name}. */
  boolean includes(String name) {
    return response.has("tokens") && response.object("tokens").has(name);
  }

  Map<String, Long> tokens(String firstName) {
    Map<String, Long> tokens = new HashMap<>(Map.of(firstName, token()));
    Map<String, Object> digits = response.object("tokens").fields();
    digits.forEach((name, token) -> tokens.put(name, Long.parseUnsignedLong(token.toString())));
    return Map.copyOf(tokens);
  }

  Map<String, Fence> fences(String firstName) {
    // Only the grant of a set has `claims`. That of a single lock has just its `claim`.
    String firstClaim = response.text("claim", "");
    Message claims = response.object("claims");

    Map<String, Fence> fences = new HashMap<>();
    tokens(firstName)
        .forEach((name, token) ->
            fences.put(name, new Fence(name, token, claims.text(name, firstClaim))));
    return Map.copyOf(fences);
  }

  Map<String, Object> claims(String firstName) {
    return response.has("claims")
        ? response.object("claims").fields()
        : Map.of(firstName, response.text("claim", ""));
  }

  @Nullable String member() {
    return response.text("member");
  }

  List<String> members() {
    return response.list("members", String.class);
  }

  /** Identifies the worker's mutex of a resumed hold. */
  @Nullable String worker() {
    return response.text("worker");
  }
}
