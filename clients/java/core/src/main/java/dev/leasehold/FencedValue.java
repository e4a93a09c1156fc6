package dev.leasehold;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.util.List;
import java.util.Optional;
import org.jspecify.annotations.Nullable;

/**
 * A string in Redis that rejects stale holders. Its newest holder is recorded in {@code KEY:fence},
 * so in a Cluster the key needs a hash tag.
 *
 * @see Hold#fenceValue(Eval, String)
 */
public final class FencedValue {
  /** Sends {@code EVAL} to Redis, as {@code jedis::eval} does. */
  @FunctionalInterface
  public interface Eval {
    /** Returns the response as a string, as bytes, or as null. */
    @Nullable Object eval(String script, List<String> keys, List<String> args);
  }

  // KEYS[1] is the value, and KEYS[2] has "TOKEN CLAIM" of its newest holder. ARGV has the caller's
  // token, its claim, and for a write the new value. A test compares these scripts with those of
  // the Rust library.
  private static final String CHECK =
      """
      local token, newest, claim = ARGV[1], string.match(redis.call('GET', KEYS[2]) or '', '^(%d+) (%x+)$')
      if newest then
        -- Longer digits are the larger number. Lua's own numbers are not exact above 2^53.
        local is_older = #token < #newest or (#token == #newest and token < newest)
        if is_older or (token == newest and ARGV[2] ~= claim) then
          return redis.error_reply('STALE a newer holder of the lock has written this value')
        end
      end
      redis.call('SET', KEYS[2], token .. ' ' .. ARGV[2])
      """;
  private static final String READ = CHECK + "return redis.call('GET', KEYS[1])";
  private static final String WRITE = CHECK + "return redis.call('SET', KEYS[1], ARGV[3])";

  private final Eval redis;
  private final List<String> keys;
  private final Fence fence;

  FencedValue(Eval redis, String key, Fence fence) {
    this.redis = redis;
    this.keys = List.of(key, key + ":fence");
    this.fence = fence;
  }

  /**
   * Returns the value, which no older holder can change from now on.
   *
   * @throws LockLostException with {@link LossReason#STALE} if a newer holder has used the value
   */
  public Optional<String> get() {
    Object value = run(READ, List.of(String.valueOf(fence.token()), fence.claim()));

    return value instanceof byte[] bytes
        ? Optional.of(new String(bytes, UTF_8))
        : Optional.ofNullable(value).map(Object::toString);
  }

  /**
   * Replaces the value.
   *
   * @throws LockLostException with {@link LossReason#STALE} if a newer holder has used the value
   */
  public void set(String value) {
    run(WRITE, List.of(String.valueOf(fence.token()), fence.claim(), value));
  }

  private @Nullable Object run(String script, List<String> args) {
    try {
      return redis.eval(script, keys, args);
    } catch (RuntimeException e) {
      for (Throwable cause = e; cause != null; cause = cause.getCause()) {
        if (String.valueOf(cause.getMessage()).contains("STALE a newer holder")) {
          throw fence.rejection(e);
        }
      }
      throw e;
    }
  }
}
