package compatibility;

import static java.time.Duration.ofMinutes;

import dev.leasehold.Leasehold;
import dev.leasehold.LockOptions;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;

/** A client of the in-memory store for each test. */
abstract class Fixture {
  static final LockOptions DEFAULTS = LockOptions.defaults();

  final Leasehold locks = Leasehold.connect("memory:");

  @BeforeEach
  void connect() {
    locks.ping(ofMinutes(2));
  }

  @AfterEach
  void close() {
    locks.close();
  }
}
