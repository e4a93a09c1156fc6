package applications;

import applications.Step.Operation;

/** The accounts and invoices, as a program uses them through one library. */
interface Ledger {
  /**
   * Returns what the operation has read.
   *
   * @param serial numbers the operations of a run, and so gives a new invoice its ID
   */
  Object perform(Operation operation, long account, int serial);

  /** Reads the accounts of a loop, from this ID up to but not including that one. */
  void loadAll(long first, long end);
}
