package compatibility;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import dev.leasehold.DeadlockException;
import dev.leasehold.InvalidRequestException;
import dev.leasehold.LeaseholdException;
import dev.leasehold.LockBusyException;
import dev.leasehold.LockLostException;
import dev.leasehold.PermissionDeniedException;
import dev.leasehold.UnavailableException;
import dev.leasehold.UnsupportedRequestException;
import java.util.List;
import org.junit.jupiter.api.Test;

/** The types of errors. */
class ErrorsTest extends Fixture {
  @Test
  void errorsKeepTheirTypes() {
    assertThatThrownBy(() -> locks.tryAcquire("")).isInstanceOf(InvalidRequestException.class);
    assertThatThrownBy(() -> locks.acquire("a", DEFAULTS.fsync().replicas(1)))
        .isInstanceOf(LeaseholdException.class);
    assertThat(
            List.of(
                DeadlockException.class,
                InvalidRequestException.class,
                LockBusyException.class,
                LockLostException.class,
                PermissionDeniedException.class,
                UnavailableException.class,
                UnsupportedRequestException.class))
        .allMatch(LeaseholdException.class::isAssignableFrom);
  }
}
