package dev.leasehold;

import org.jspecify.annotations.Nullable;

/** Why a hold is no longer held. Later releases may add values. */
public enum LossReason {
  /** The lease that the caller requested is over. */
  LEASE_ENDED,
  /** No renewal was confirmed before the deadline: the store or the agent did not respond. */
  EXPIRED,
  /** The lock was force-released. */
  REVOKED,
  /** The store no longer has the lock, as after a flush or a failover. */
  STORE,
  /** This process was stopped for longer than the TTL. */
  STOPPED,
  /** The agent has exited. */
  AGENT,
  /** The client was closed. */
  CLOSED,
  /** The hold was used after its release. */
  RELEASED,
  /** The client failed, as with a full heap, or does not know the agent's reason. */
  OTHER,
  /** The JVM stood still for longer than {@link LockOptions#silence}. */
  SILENCE,
  /** A fence rejected the hold, since a newer holder has written. */
  STALE;

  static LossReason of(@Nullable String word) {
    return switch (word == null ? "" : word) {
      case "max_hold" -> LEASE_ENDED;
      case "expired" -> EXPIRED;
      case "revoked" -> REVOKED;
      case "store" -> STORE;
      case "stopped" -> STOPPED;
      case "silence" -> SILENCE;
      default -> OTHER;
    };
  }
}
