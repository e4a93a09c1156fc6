package dev.leasehold;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.util.List;
import java.util.Map;
import java.util.StringJoiner;
import java.util.stream.Collectors;
import org.jspecify.annotations.Nullable;

/**
 * Builds the requests of docs/internals/protocol.md.
 *
 * <p>A <em>request</em> is the text of a JSON object without its braces and its ID, which {@link
 * #encode} adds. Durations are given in nanoseconds, and rounded up to milliseconds. Defaults are
 * left out, since an older agent rejects fields that it does not know.
 */
final class Protocol {
  static final int VERSION = 2;

  private Protocol() {}

  /** Returns the bytes to send, with the line break. */
  static byte[] encode(long id, String request) {
    return ("{\"id\":" + id + "," + request + "}\n").getBytes(UTF_8);
  }

  // Connecting

  /** The fallback {@code "none"} turns off that of the agent. */
  static String hello(long pid, String program, @Nullable String url, @Nullable String fallback) {
    return "\"do\":\"hello\",\"version\":"
        + VERSION
        + ",\"pid\":"
        + pid
        + flag("waits", true)
        + text("program", program)
        + text("url", url)
        + ("none".equals(fallback) ? flag("no_fallback", true) : text("fallback", fallback));
  }

  /** Adds to a {@link #hello} what the clients of a {@link MemoryAgent} do not share. */
  static String withIdentity(String hello, @Nullable String label, @Nullable String providerId) {
    return hello + text("label", label) + text("credentials", providerId);
  }

  /** The agent responds when it needs fresh credentials. */
  static String credentials(Credentials credentials) {
    return keepCredentials()
        + ",\"password\":"
        + Json.quote(credentials.password())
        + text("user", credentials.user());
  }

  /** Like {@link #credentials}, but the agent keeps the last ones. */
  static String keepCredentials() {
    return "\"do\":\"credentials\",\"wait\":true";
  }

  // Acquiring

  static String acquire(String name, LockOptions options) {
    return "\"do\":\"acquire\",\"name\":" + Json.quote(name) + lockOptions(options);
  }

  static String acquireAll(List<String> names, LockOptions options) {
    return "\"do\":\"acquire\"" + texts("names", names) + lockOptions(options);
  }

  static String acquireAny(String pool, List<String> members, int count, LockOptions options) {
    return "\"do\":\"acquire\""
        + text("name", pool)
        + texts("members", members)
        + (count > 0 ? ",\"count\":" + count : "")
        + lockOptions(options);
  }

  /** Adds to an {@link #acquire} what changes between attempts. A timeout of 0 does not wait. */
  static String attempt(String acquire, long impliedTtl, long timeout) {
    String wait = timeout == Clock.NEVER ? "" : ",\"wait_ms\":" + Clock.millis(timeout);
    return acquire + duration("ttl_ms", impliedTtl) + wait;
  }

  /** Adds to an {@link #attempt} what the agent asks for with {@link Message#UNDER_RUN}. */
  static String underRun(String attempt, boolean blocksMainThread) {
    return attempt + ",\"main_thread\":" + blocksMainThread;
  }

  /** Says that an acquire still waits. Each of {@code holds} is a {@link #blockedHold}. */
  static String waiting(
      long wait,
      boolean isCertain,
      List<String> holds,
      boolean blocksMainThread,
      boolean isStandby) {
    return "\"do\":\"waiting\",\"wait\":"
        + wait
        + flag("certain", isCertain)
        + (holds.isEmpty() ? "" : ",\"holds\":[" + String.join(",", holds) + "]")
        + flag("main_thread", blocksMainThread)
        + flag("standby", isStandby);
  }

  static String blockedHold(String name, long token, boolean isCertain) {
    return "{\"name\":"
        + Json.quote(name)
        + text("token", Long.toUnsignedString(token))
        + flag("certain", isCertain)
        + "}";
  }

  static String resume(String ticket, ResumeOptions options) {
    return "\"do\":\"resume\",\"ticket\":"
        + Json.quote(ticket)
        + duration("wait_ms", options.timeoutNanos)
        + flag("keep_on_failure", options.keepsOnFailure);
  }

  // Holding

  static String check(long hold) {
    return "\"do\":\"check\",\"hold\":" + hold;
  }

  static String setMinHold(long hold, long minHold) {
    return "\"do\":\"check\",\"min_hold_ms\":" + Clock.millis(minHold) + ",\"hold\":" + hold;
  }

  static String setMaxHold(long hold, long maxHold) {
    return "\"do\":\"check\",\"max_hold_ms\":" + Clock.millis(maxHold) + ",\"hold\":" + hold;
  }

  static String downgrade(long hold) {
    return "\"do\":\"downgrade\",\"hold\":" + hold;
  }

  // Ending a hold

  /** Also cancels a wait or a watch. */
  static String release(long hold) {
    return "\"do\":\"release\",\"hold\":" + hold;
  }

  /** Releases a hold that was resumed with {@code keepOnFailure}, and ends its ticket. */
  static String finishJob(long hold) {
    return release(hold) + flag("done", true);
  }

  /** Ends a hold with its lock delay, which a release would skip. */
  static String expire(long hold) {
    return setMaxHold(hold, 0);
  }

  static String detach(long hold, long ttl) {
    return "\"do\":\"detach\",\"hold\":" + hold + ",\"ttl_ms\":" + Clock.millis(ttl);
  }

  /** Frees the claims, by lock name, that the agent {@code instance} left behind. */
  static String free(
      String instance, Map<String, Object> claims, long minHold, @Nullable String worker) {
    StringJoiner object = new StringJoiner(",", "{", "}");
    claims.forEach(
        (name, claim) -> object.add(Json.quote(name) + ":" + Json.quote(claim.toString())));

    return "\"do\":\"free\",\"instance\":"
        + Json.quote(instance)
        + ",\"claims\":"
        + object
        + duration("min_hold_ms", minHold)
        + text("worker", worker);
  }

  // Inspecting and administering

  static String list() {
    return "\"do\":\"list\"";
  }

  static String inspect(String name) {
    return "\"do\":\"inspect\",\"name\":" + Json.quote(name);
  }

  static String watch(String name) {
    return "\"do\":\"watch\",\"name\":" + Json.quote(name);
  }

  static String revoke(String name) {
    return "\"do\":\"revoke\",\"name\":" + Json.quote(name);
  }

  static String resize(String name, int permits) {
    return "\"do\":\"resize\",\"name\":" + Json.quote(name) + ",\"permits\":" + permits;
  }

  // Whole lines without their line break, which the clients of a MemoryAgent relay

  static String line(long id, String request) {
    return "{\"id\":" + id + "," + request + "}";
  }

  static String lineWithLabel(String line, String label) {
    return line.substring(0, line.length() - 1) + text("label", label) + "}";
  }

  /** Addresses the response to the shared {@code hello}, whose ID is 1, to another request. */
  static String greetingWithId(String greeting, long id) {
    return greeting.replace("\"id\":1", "\"id\":" + id);
  }

  // Optional fields: each is empty, or begins with a comma

  private static String lockOptions(LockOptions options) {
    return kind(options)
        + text("label", options.labelOrNull())
        + duration("silence_ms", options.silenceNanos())
        + duration("max_hold_ms", options.maxHoldNanos())
        + duration("ttl_ms", options.ttlNanos())
        + duration("min_hold_ms", options.minHoldNanos())
        + duration("lock_delay_ms", options.lockDelayNanos())
        + (options.getReplicas() > 0 ? ",\"replicas\":" + options.getReplicas() : "")
        + flag("fsync", options.isFsync())
        + (options.usesLocalQueue() ? "" : ",\"local_queue\":false");
  }

  private static String kind(LockOptions options) {
    if (options.isRead() || options.isWrite()) {
      return ",\"shared\":" + options.isRead();
    }
    if (options.getPermits() > 0) {
      return ",\"permits\":[" + options.getPermits() + "," + options.getCapacity() + "]";
    }
    return "";
  }

  private static String text(String key, @Nullable String value) {
    return value == null ? "" : ",\"" + key + "\":" + Json.quote(value);
  }

  private static String texts(String key, List<String> values) {
    String list = values.stream().map(Json::quote).collect(Collectors.joining(","));
    return ",\"" + key + "\":[" + list + "]";
  }

  private static String duration(String key, long nanos) {
    return nanos == 0 || nanos == Clock.NEVER ? "" : ",\"" + key + "\":" + Clock.millis(nanos);
  }

  private static String flag(String key, boolean isSet) {
    return isSet ? ",\"" + key + "\":true" : "";
  }
}
