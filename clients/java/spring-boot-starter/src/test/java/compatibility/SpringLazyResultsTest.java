package compatibility;

import static java.time.Duration.ofMinutes;
import static org.assertj.core.api.Assertions.assertThat;

import dev.leasehold.Hold;
import dev.leasehold.Leasehold;
import dev.leasehold.spring.CurrentLock;
import dev.leasehold.spring.LeaseholdAutoConfiguration;
import dev.leasehold.spring.Locked;
import java.util.stream.Stream;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Test;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.ImportAutoConfiguration;
import org.springframework.boot.autoconfigure.aop.AopAutoConfiguration;
import org.springframework.context.ConfigurableApplicationContext;
import reactor.core.publisher.Flux;
import reactor.core.publisher.Mono;

/** Locked methods that return a {@code Mono}, a {@code Flux} or a {@code Stream}. */
class SpringLazyResultsTest {
  private static ConfigurableApplicationContext app;
  private static Leasehold locks;
  private static Accounts accounts;

  @ImportAutoConfiguration({AopAutoConfiguration.class, LeaseholdAutoConfiguration.class})
  static class Accounts {
    @Locked(name = "mono", timeout = "0", skipIfBusy = true)
    public Mono<Boolean> mono() {
      Hold hold = CurrentLock.hold();
      return Mono.fromCallable(hold::isHeld);
    }

    @Locked("flux")
    public Flux<Boolean> flux() {
      Hold hold = CurrentLock.hold();
      return Flux.range(0, 2).map(number -> hold.isHeld());
    }

    @Locked("stream")
    public Stream<Boolean> stream() {
      Hold hold = CurrentLock.hold();
      return Stream.of(1, 2).map(number -> hold.isHeld());
    }
  }

  @BeforeAll
  static void start() {
    app = SpringApplication.run(Accounts.class, "--leasehold.url=memory:");
    locks = app.getBean(Leasehold.class);
    accounts = app.getBean(Accounts.class);
    locks.ping(ofMinutes(2));
  }

  @AfterAll
  static void stop() {
    app.close();
  }

  @Test
  void aMonoRunsUnderItsLockOrIsEmpty() throws Exception {
    assertThat(accounts.mono().block()).isTrue();

    try (Hold other = locks.acquire("mono")) {
      assertThat(accounts.mono().blockOptional()).isEmpty();
    }
  }

  @Test
  void aFluxAndAStreamAreProducedUnderTheirLocks() {
    assertThat(accounts.flux().collectList().block()).containsExactly(true, true);
    assertThat(accounts.stream()).containsExactly(true, true);
  }
}
