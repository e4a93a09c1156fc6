package dev.leasehold.spring;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import dev.leasehold.Hold;
import dev.leasehold.Leasehold;
import dev.leasehold.UnavailableException;
import dev.leasehold.testkit.Ports;
import dev.leasehold.testkit.RedisServer;
import io.micrometer.prometheusmetrics.PrometheusMeterRegistry;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.List;
import java.util.UUID;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.locks.Lock;
import org.junit.jupiter.api.Test;
import org.springframework.boot.health.contributor.HealthIndicator;
import org.springframework.boot.health.contributor.Status;
import org.springframework.boot.health.registry.HealthContributorRegistry;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.integration.leader.event.OnGrantedEvent;
import org.springframework.integration.leader.event.OnRevokedEvent;
import org.springframework.integration.support.leader.LockRegistryLeaderInitiator;
import org.springframework.integration.support.locks.LockRegistry;

/** The health indicator, the meters and the lock registry. */
class OperationsTest {
  static class Service {
    @Locked(name = "a", timeout = "0")
    void run() {}
  }

  @Test
  void theApplicationStartsWhileTheStoreIsDownAndItsHealthFollowsTheStore() throws Exception {
    int port = Ports.freePort();
    try (ConfigurableApplicationContext app =
        Apps.full(Service.class, "leasehold.url=redis://:secret@127.0.0.1:" + port)) {
      HealthIndicator indicator =
          (HealthIndicator)
              app.getBean(HealthContributorRegistry.class).getContributor("leasehold");
      assertThat(indicator.health().getStatus()).isEqualTo(Status.DOWN);
      assertThat(indicator.health().getDetails().toString()).doesNotContain("secret");
      assertThatThrownBy(app.getBean(Service.class)::run).isInstanceOf(UnavailableException.class);

      try (RedisServer redis = RedisServer.startOn(port, "--requirepass", "secret")) {
        Apps.await(() -> indicator.health().getStatus().equals(Status.UP));
        app.getBean(Service.class).run();
      }

      assertThat(indicator.health().getStatus()).isEqualTo(Status.DOWN);
    }
  }

  @Test
  void prometheusShowsTheMetricsOfTheLibrary() throws Exception {
    try (ConfigurableApplicationContext app = Apps.full(Service.class)) {
      Leasehold locks = app.getBean(Leasehold.class);
      locks.ping(Duration.ofMinutes(2));
      PrometheusMeterRegistry prometheus = app.getBean(PrometheusMeterRegistry.class);
      assertThat(prometheus.scrape()).doesNotContain("leasehold_success_ratio");

      app.getBean(Service.class).run();
      locks.acquire("a");
      assertThat(locks.tryAcquire("a")).isEmpty();
      locks.getLock("a").forceUnlock();
      try (Hold held = locks.acquire("b")) {
        Apps.await(() -> prometheus.get("leasehold.held").gauge().value() == 1);

        List<String> lines = prometheus.scrape().lines().toList();
        assertThat(lines)
            .contains(
                "leasehold_attempts_total 4.0",
                "leasehold_grants_total 3.0",
                "leasehold_failures_total{cause=\"held\"} 1.0",
                "leasehold_failures_total{cause=\"timeout\"} 0.0",
                "leasehold_success_ratio 0.75",
                "leasehold_waiting 0.0",
                "leasehold_held 1.0",
                "leasehold_releases_total{answer=\"released\"} 1.0",
                "leasehold_losses_total{cause=\"revoked\"} 1.0",
                "leasehold_acquire_seconds_count{outcome=\"granted\"} 3",
                "leasehold_hold_seconds_bucket{le=\"3600.0\"} 2");
        String manual = Files.readString(Path.of("../../../docs/operations/telemetry.md"));
        assertThat(lines.stream().filter(line -> line.startsWith("# TYPE leasehold_")))
            .map(line -> line.split(" ")[2].replaceFirst("_max$", ""))
            .allMatch(name -> manual.contains("`" + name + "`"), "is in the table of metrics");
      }
    }
  }

  @Test
  void theRegistrysLocksAreTheClientsLocks() throws Exception {
    try (ConfigurableApplicationContext app = Apps.minimal(Service.class)) {
      LockRegistry<?> registry = app.getBean(LockRegistry.class);
      UUID key = UUID.randomUUID();

      registry.executeLocked(
          key,
          () -> {
            Lock again = registry.obtain(key.toString());
            assertThat(again.tryLock()).isTrue();
            again.unlock();
            assertThat(app.getBean(Leasehold.class).tryAcquire(key.toString())).isEmpty();
          });

      assertThat(app.getBean(Leasehold.class).getLock(key.toString()).isLocked()).isFalse();
      assertThatThrownBy(() -> registry.obtain(new Object())).hasMessageContaining("toString");
    }
  }

  @Test
  void aLeaderIsRevokedAfterALossAndThenElectedAgain() throws Exception {
    try (ConfigurableApplicationContext app = Apps.minimal(Service.class)) {
      BlockingQueue<Object> events = new LinkedBlockingQueue<>();
      LockRegistryLeaderInitiator initiator =
          new LockRegistryLeaderInitiator(app.getBean(LockRegistry.class));
      initiator.setApplicationEventPublisher(events::add);
      initiator.setHeartBeatMillis(50);
      initiator.start();
      try {
        assertThat(events.take()).isInstanceOf(OnGrantedEvent.class);

        app.getBean(Leasehold.class).getLock("leader").forceUnlock();

        assertThat(events.take()).isInstanceOf(OnRevokedEvent.class);
        assertThat(events.take()).isInstanceOf(OnGrantedEvent.class);
        assertThat(app.getBean(Leasehold.class).tryAcquire("leader")).isEmpty();
      } finally {
        initiator.destroy();
      }
    }
  }
}
