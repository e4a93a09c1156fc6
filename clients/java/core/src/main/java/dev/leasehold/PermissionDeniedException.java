package dev.leasehold;

/** The store or the agent rejects this user. */
public final class PermissionDeniedException extends LeaseholdException {
  private static final long serialVersionUID = 1;

  /** Creates an exception with a message for people. */
  public PermissionDeniedException(String message) {
    super(message);
  }
}
