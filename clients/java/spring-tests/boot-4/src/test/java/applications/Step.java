package applications;

import java.util.List;
import org.springframework.transaction.annotation.Isolation;
import org.springframework.transaction.annotation.Propagation;

/** One step of a generated program. */
sealed interface Step {
  /** Reads or writes an account and its invoices. */
  record Work(Operation operation, Target target) implements Step {}

  /** Fences by hand. It does nothing without a lock and a transaction. */
  record Fence() implements Step {}

  /** Another connection changes the shared account, unless the program has locked its rows. */
  record OtherCommit() implements Step {}

  /** A step that runs other steps. */
  sealed interface Block extends Step {
    List<Step> body();

    Block withBody(List<Step> body);

    /** Describes the step without its body. */
    String heading();
  }

  record Transaction(Propagation propagation, Isolation isolation, boolean commits, List<Step> body)
      implements Block {
    @Override
    public Block withBody(List<Step> body) {
      return new Transaction(propagation, isolation, commits, body);
    }

    @Override
    public String heading() {
      return "Transaction[%s, %s, %s]"
          .formatted(propagation, isolation, commits ? "commit" : "rollback");
    }
  }

  /** Takes the lock of the program's own account. */
  record Lock(Style style, Argument argument, List<Step> body) implements Block {
    @Override
    public Block withBody(List<Step> body) {
      return new Lock(style, argument, body);
    }

    @Override
    public String heading() {
      return "Lock[%s, %s]".formatted(style, argument);
    }
  }

  /** Runs its body for several accounts, each of which is the program's own in turn. */
  record Loop(boolean loadsAllFirst, List<Step> body) implements Block {
    @Override
    public Block withBody(List<Step> body) {
      return new Loop(loadsAllFirst, body);
    }

    @Override
    public String heading() {
      return loadsAllFirst ? "Loop[over entities]" : "Loop[over IDs]";
    }
  }

  enum Operation {
    READ,
    READ_FILTERED,
    READ_EAGERLY,
    READ_FOR_UPDATE,
    /** Reads the balance, and writes a higher one. */
    DEPOSIT,
    /** Reads the invoices, and pays those that are open. */
    PAY,
    ADD_INVOICE,
    BULK_UPDATE,
    /** Changes an entity without a transaction, so that a later flush writes it. */
    EDIT,
    FLUSH,
    /** Changes and saves the entity that the innermost locked method was given. */
    SAVE_ARGUMENT;

    boolean writes() {
      return switch (this) {
        case READ, READ_FILTERED, READ_EAGERLY, READ_FOR_UPDATE, FLUSH -> false;
        case DEPOSIT, PAY, ADD_INVOICE, BULK_UPDATE, EDIT, SAVE_ARGUMENT -> true;
      };
    }

    boolean readsWithoutRowLock() {
      return this != READ_FOR_UPDATE && this != ADD_INVOICE && this != BULK_UPDATE;
    }

    /** As a Spring Data repository does, such an operation begins one if there is none. */
    boolean needsTransaction() {
      return this == READ_FOR_UPDATE || this == FLUSH || (writes() && this != EDIT);
    }

    boolean needsJpa() {
      return this == EDIT || this == FLUSH || this == SAVE_ARGUMENT;
    }
  }

  enum Target {
    /** The account that the program's lock protects. */
    OWN,
    /** An account that other connections write without a lock. */
    SHARED
  }

  enum Style {
    /** Between {@code lock()} and {@code unlock()}. */
    BLOCK,
    METHOD,
    TRANSACTIONAL_METHOD,
    FENCED_METHOD;

    boolean isTransactional() {
      return this == TRANSACTIONAL_METHOD || this == FENCED_METHOD;
    }
  }

  /** What a locked method gets besides the account's ID. */
  enum Argument {
    ONLY_ID,
    /** The result of {@code find}, which is detached if the caller has no session. */
    MANAGED,
    DETACHED,
    DETACHED_WITH_INVOICES
  }
}
