package released;

import static java.time.Duration.ofMinutes;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import dev.leasehold.Hold;
import dev.leasehold.Leasehold;
import dev.leasehold.LockBusyException;
import dev.leasehold.spring.CurrentLock;
import dev.leasehold.spring.LeaseholdAutoConfiguration;
import dev.leasehold.spring.LeaseholdObservations;
import dev.leasehold.spring.Locked;
import dev.leasehold.testkit.Ports;
import io.micrometer.observation.Observation;
import io.micrometer.observation.ObservationRegistry;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.concurrent.CopyOnWriteArrayList;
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

/** Uses what the starter of 0.3.0 added. Never remove or weaken an assertion. */
class Released_3c8d29ff_SpringTest {
  private static ConfigurableApplicationContext app;
  private static Leasehold locks;
  private static Accounts accounts;

  @ImportAutoConfiguration({AopAutoConfiguration.class, LeaseholdAutoConfiguration.class})
  static class Accounts {
    @Locked(
        names = {"account:#{#from}", "account:#{#to}"},
        timeout = "0")
    public <T> T transfer(long from, long to, Callable<T> work) throws Exception {
      return work.call();
    }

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
  void aMethodRunsUnderSeveralLocks() throws Exception {
    assertThat(accounts.transfer(1, 2, () -> locks.tryAcquire("account:1"))).isEmpty();
    assertThat(accounts.transfer(1, 2, () -> locks.tryAcquire("account:2"))).isEmpty();

    try (Hold other = locks.acquire("account:4")) {
      assertThatThrownBy(() -> accounts.transfer(3, 4, () -> 1))
          .isInstanceOf(LockBusyException.class);
    }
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

  @Test
  void observationsCoverTheWaitAndTheHold() throws Exception {
    List<Observation.Context> observed = new CopyOnWriteArrayList<>();
    ObservationRegistry registry = ObservationRegistry.create();
    registry.observationConfig().observationHandler(observed::add);

    try (Leasehold client = Leasehold.connect("memory:")) {
      client.addListener(new LeaseholdObservations(registry));
      client.acquire("observed").release();
    }

    assertThat(observed)
        .map(Observation.Context::getContextualName)
        .containsExactly("leasehold.acquire", "leasehold.hold");
  }

  @Test
  void theStoreDefaultsToTheRedisOfTheApplication() throws Exception {
    String port = String.valueOf(Ports.freePort());
    Process redis =
        new ProcessBuilder("redis-server", "--bind", "127.0.0.1", "--port", port, "--save", "")
            .start();

    try (Leasehold other = Leasehold.connect("redis://127.0.0.1:" + port);
        ConfigurableApplicationContext withRedis =
            SpringApplication.run(
                Accounts.class,
                "--leasehold.url=",
                "--spring.data.redis.host=127.0.0.1",
                "--spring.data.redis.port=" + port)) {
      other.acquire("a");
      Leasehold client = withRedis.getBean(Leasehold.class);
      client.ping(ofMinutes(2));

      assertThat(client.tryAcquire("a")).isEmpty();
    } finally {
      redis.destroyForcibly().waitFor();
    }
  }
}
