package applications;

import applications.Step.Style;
import org.jspecify.annotations.Nullable;

/** How a program locks and fences: with Leasehold, or as its control does. */
interface Locking {
  void lock(Style style, long account, @Nullable Object entity, Runnable body);

  /** Is called only under the account's lock, and in a transaction. */
  void fence(long account);

  static String nameOf(long account) {
    return "account:" + account;
  }
}
