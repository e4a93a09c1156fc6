package dev.leasehold;

import java.sql.Connection;
import java.sql.SQLException;
import java.time.Duration;
import java.util.Map;
import java.util.function.Consumer;
import org.jspecify.annotations.Nullable;

/** One of several handles of a hold. It equals the hold, but decides itself what a release does. */
abstract class ForwardingHold implements Hold {
  final AgentHold hold;

  ForwardingHold(AgentHold hold) {
    this.hold = hold;
  }

  @Override
  public void letExpireOnRelease() {
    hold.letExpireOnRelease();
  }

  /** The hold itself rejects this while its thread has more than one level. */
  @Override
  public String detach(Duration ttl) {
    return hold.detach(ttl);
  }

  @Override
  public String name() {
    return hold.name();
  }

  @Override
  public long token() {
    return hold.token();
  }

  @Override
  public Map<String, Long> tokens() {
    return hold.tokens();
  }

  @Override
  public Map<String, Fence> fences() {
    return hold.fences();
  }

  @Override
  public void fence(Connection connection) throws SQLException {
    hold.fence(connection);
  }

  @Override
  public boolean isHeld() {
    return hold.isHeld();
  }

  @Override
  public Duration remaining() {
    return hold.remaining();
  }

  @Override
  public void check() {
    hold.check();
  }

  @Override
  public void onLost(Consumer<? super LockLostException> callback) {
    hold.onLost(callback);
  }

  @Override
  public void extend(Duration lease) {
    hold.extend(lease);
  }

  @Override
  public void setMinHold(Duration minHold) {
    hold.setMinHold(minHold);
  }

  @Override
  public boolean equals(@Nullable Object other) {
    return hold.equals(other);
  }

  @Override
  public int hashCode() {
    return hold.hashCode();
  }

  @Override
  public String toString() {
    return hold.toString();
  }
}
