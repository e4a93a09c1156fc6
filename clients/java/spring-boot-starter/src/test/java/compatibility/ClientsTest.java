package compatibility;

import static java.time.Duration.ZERO;
import static java.time.Duration.ofMinutes;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import dev.leasehold.Hold;
import dev.leasehold.Leasehold;
import dev.leasehold.LockLostException;
import dev.leasehold.LossReason;
import dev.leasehold.UnavailableException;
import java.nio.file.Path;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Executor;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

/** Building and closing a client. */
class ClientsTest extends Fixture {
  private static final Path PROGRAM = Path.of(System.getenv("LEASEHOLD_PROGRAM"));

  @Test
  void clientsOfOneStoreExcludeEachOther(@TempDir Path directory) throws Exception {
    Leasehold.Builder builder =
        Leasehold.builder().url("sqlite:" + directory.resolve("locks.db")).program(PROGRAM);
    Leasehold first = builder.label("first").noFallback().build();
    try (Leasehold second = builder.label("second").build()) {
      Hold hold = first.acquire("a", DEFAULTS.timeout(ofMinutes(2)));
      second.ping(ofMinutes(2));
      assertThat(second.tryAcquire("a")).isEmpty();
      assertThat(second.inspect("a").holders().get(0).label()).isEqualTo("first");

      first.closeWhenIdle();
      assertThatThrownBy(() -> first.acquire("b")).isInstanceOf(IllegalStateException.class);
      hold.check();
      first.shutdown();

      assertThat(lossOf(hold).reason()).isEqualTo(LossReason.CLOSED);
      assertThatThrownBy(hold::release).isInstanceOf(LockLostException.class);
      assertThat(second.acquire("a").token()).isGreaterThan(hold.token());
    }
    Leasehold.connect().close();
    Leasehold.builder().url("redis://127.0.0.1:1").fallback("local-unsafe").build().close();
    try (Leasehold shared = Leasehold.builder().agent(directory.resolve("none")).build()) {
      assertThatThrownBy(() -> shared.tryAcquire("a")).isInstanceOf(UnavailableException.class);
    }
  }

  @Test
  void closeWhenIdleSaysWhetherTheHoldsHaveEnded() throws Exception {
    Hold hold = locks.acquire("a");
    assertThat(locks.closeWhenIdle(ZERO)).isFalse();

    hold.release();
    assertThat(locks.closeWhenIdle(ofMinutes(1))).isTrue();
  }

  @Test
  void callbacksRunOnTheChosenExecutor() throws Exception {
    Executor executor = task -> new Thread(task, "mine").start();
    CompletableFuture<String> thread = new CompletableFuture<>();

    try (Leasehold client = Leasehold.builder().url("memory:").callbackExecutor(executor).build()) {
      client.acquire("a").onLost(loss -> thread.complete(Thread.currentThread().getName()));
      client.getLock("a").forceUnlock();

      assertThat(thread.get()).isEqualTo("mine");
    }
  }

  private static LockLostException lossOf(Hold hold) throws Exception {
    CompletableFuture<LockLostException> loss = new CompletableFuture<>();
    hold.onLost(loss::complete);
    return loss.get();
  }
}
