package compatibility;

import static java.time.Duration.ofMinutes;
import static org.assertj.core.api.Assertions.assertThat;

import dev.leasehold.Leasehold;
import dev.leasehold.LockOptions;
import dev.leasehold.spring.LeaseholdAutoConfiguration;
import dev.leasehold.spring.LeaseholdLockRegistry;
import dev.leasehold.spring.LeaseholdMetrics;
import dev.leasehold.testkit.RedisServer;
import io.micrometer.core.instrument.MeterRegistry;
import io.micrometer.core.instrument.simple.SimpleMeterRegistry;
import java.util.concurrent.locks.Lock;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Test;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.ImportAutoConfiguration;
import org.springframework.boot.autoconfigure.aop.AopAutoConfiguration;
import org.springframework.boot.health.contributor.HealthIndicator;
import org.springframework.boot.health.contributor.Status;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.integration.support.locks.LockRegistry;

/** The starter's properties and beans. */
class SpringSetupTest {
  private static ConfigurableApplicationContext app;
  private static Leasehold locks;

  @ImportAutoConfiguration({AopAutoConfiguration.class, LeaseholdAutoConfiguration.class})
  static class Application {}

  @BeforeAll
  static void start() {
    app =
        SpringApplication.run(
            Application.class,
            "--leasehold.url=memory:",
            "--leasehold.program=" + System.getenv("LEASEHOLD_PROGRAM"),
            "--leasehold.label=shop",
            "--leasehold.timeout=120",
            "--leasehold.ttl=40s");
    locks = app.getBean("leasehold", Leasehold.class);
    locks.ping(ofMinutes(2));
  }

  @AfterAll
  static void stop() {
    app.close();
  }

  @Test
  void theStoreDefaultsToTheRedisOfTheApplication() throws Exception {
    try (RedisServer redis = RedisServer.start();
        Leasehold other = Leasehold.connect(redis.url());
        ConfigurableApplicationContext withRedis =
            SpringApplication.run(
                Application.class,
                "--leasehold.url=",
                "--spring.data.redis.host=127.0.0.1",
                "--spring.data.redis.port=" + redis.port())) {
      other.acquire("a");
      Leasehold client = withRedis.getBean(Leasehold.class);
      client.ping(ofMinutes(2));

      assertThat(client.tryAcquire("a")).isEmpty();
    }
  }

  @Test
  void healthMetersAndTheRegistryAreBeans() {
    MeterRegistry meters = new SimpleMeterRegistry();
    app.getBean(LeaseholdMetrics.class).bindTo(meters);
    new LeaseholdMetrics(locks).bindTo(new SimpleMeterRegistry());
    Lock lock = app.getBean(LockRegistry.class).obtain("app:key");

    lock.lock();
    assertThat(locks.tryAcquire("app:key")).isEmpty();
    lock.unlock();
    Lock prefixed = new LeaseholdLockRegistry(locks, "app:", LockOptions.defaults()).obtain("key");
    prefixed.lock();
    assertThat(locks.tryAcquire("app:key")).isEmpty();
    prefixed.unlock();

    assertThat(app.getBean("leaseholdHealthIndicator", HealthIndicator.class).health().getStatus())
        .isEqualTo(Status.UP);
    assertThat(meters.get("leasehold.grants").counter().count()).isGreaterThanOrEqualTo(2);
    for (String meter :
        "attempts failures success.ratio acquire hold mean.hold releases losses waiting held"
            .split(" ")) {
      assertThat(meters.find("leasehold." + meter).meters()).as(meter).isNotEmpty();
    }
  }
}
