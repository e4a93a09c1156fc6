package dev.leasehold;

/** Other clients held the lock until the timeout. */
public final class LockBusyException extends LeaseholdException {
  private static final long serialVersionUID = 1;

  /** Creates an exception with a message for people. */
  public LockBusyException(String message) {
    super(message);
  }
}
