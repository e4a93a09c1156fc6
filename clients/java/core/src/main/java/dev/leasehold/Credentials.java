package dev.leasehold;

import org.jspecify.annotations.Nullable;

/**
 * A login to the store, for {@link Leasehold.Builder#credentials}.
 *
 * @param user null for the user of the URL
 * @param password a password or a token, not percent-encoded
 */
public record Credentials(@Nullable String user, String password) {
  /** Returns a password for the user of the URL. */
  public static Credentials of(String password) {
    return new Credentials(null, password);
  }

  /** Leaves out the password. */
  @Override
  public String toString() {
    return "Credentials[user=" + user + "]";
  }
}
