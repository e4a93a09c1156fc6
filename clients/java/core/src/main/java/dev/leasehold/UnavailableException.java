package dev.leasehold;

/** The store or the agent does not respond, or the agent cannot be started. */
public final class UnavailableException extends LeaseholdException {
  private static final long serialVersionUID = 1;

  /** Creates an exception with a message for people. */
  public UnavailableException(String message) {
    super(message);
  }
}
