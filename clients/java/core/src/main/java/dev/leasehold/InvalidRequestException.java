package dev.leasehold;

/** A name, an option or the URL is wrong. */
public final class InvalidRequestException extends LeaseholdException {
  private static final long serialVersionUID = 1;

  /** Creates an exception with a message for people. */
  public InvalidRequestException(String message) {
    super(message);
  }
}
