package dev.leasehold;

/**
 * The wait could never have ended, since it was part of a cycle, which the message names. Release
 * the locks that this thread holds before trying again, so that the other waiters can proceed.
 */
public final class DeadlockException extends LeaseholdException {
  private static final long serialVersionUID = 1;

  /** Creates an exception with a message for people. */
  public DeadlockException(String message) {
    super(message);
  }
}
