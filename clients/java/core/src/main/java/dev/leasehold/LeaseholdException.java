package dev.leasehold;

/** The base of the exceptions of this package. */
public class LeaseholdException extends RuntimeException {
  private static final long serialVersionUID = 1;

  /** Creates an exception with a message for people. */
  public LeaseholdException(String message) {
    super(message);
  }
}
