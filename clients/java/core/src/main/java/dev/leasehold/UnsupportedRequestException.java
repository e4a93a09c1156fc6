package dev.leasehold;

/** This store or this version of the agent cannot perform the request. */
public final class UnsupportedRequestException extends LeaseholdException {
  private static final long serialVersionUID = 1;

  /** Creates an exception with a message for people. */
  public UnsupportedRequestException(String message) {
    super(message);
  }
}
