package dev.leasehold;

import java.time.Instant;

/** The lock is no longer held: stop the work that it protects. */
public final class LockLostException extends LeaseholdException {
  private static final long serialVersionUID = 1;

  private final String name;
  private final LossReason reason;
  private final Instant time;

  /** Creates an exception. {@code why} completes the sentence "the lock was lost: …". */
  public LockLostException(String name, LossReason reason, String why, Instant time) {
    super("the lock \"" + name + "\" was lost at " + time + ": " + why);
    this.name = name;
    this.reason = reason;
    this.time = time;
  }

  /** For a ticket whose lock is gone. Only the agent can read its name. */
  LockLostException(String message) {
    super(message);
    this.name = "";
    this.reason = LossReason.STORE;
    this.time = Instant.now();
  }

  /** Returns the name of the lock. */
  public String name() {
    return name;
  }

  /** Returns why the lock was lost. */
  public LossReason reason() {
    return reason;
  }

  /** Returns when this client noticed the loss. */
  public Instant time() {
    return time;
  }
}
