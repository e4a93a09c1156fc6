package dev.leasehold.spring;

import static org.assertj.core.api.Assertions.assertThat;

import ch.qos.logback.classic.Level;
import ch.qos.logback.classic.Logger;
import ch.qos.logback.classic.spi.ILoggingEvent;
import ch.qos.logback.core.read.ListAppender;
import dev.leasehold.Leasehold;
import io.micrometer.core.instrument.MeterRegistry;
import io.micrometer.core.instrument.composite.CompositeMeterRegistry;
import io.micrometer.core.instrument.simple.SimpleMeterRegistry;
import java.util.List;
import org.junit.jupiter.api.Test;
import org.slf4j.LoggerFactory;

class MetricsSetupTest {
  @Test
  void eachLockCountsOnceAfterASecondSetup() throws Exception {
    MeterRegistry registry = new SimpleMeterRegistry();

    try (Leasehold first = Leasehold.connect("memory:setup");
        Leasehold second = Leasehold.connect("memory:setup")) {
      for (Leasehold client : List.of(first, second, second)) {
        new LeaseholdMetrics(client).bindTo(registry);
      }

      first.acquire("a");
      second.acquire("b");

      assertThat(registry.get("leasehold.grants").counter().count()).isEqualTo(2);
      assertThat(registry.get("leasehold.held").gauge().value()).isEqualTo(2);
    }
  }

  @Test
  void bindingLogsNoWarning() throws Exception {
    Logger logger = (Logger) LoggerFactory.getLogger(CompositeMeterRegistry.class);
    ListAppender<ILoggingEvent> log = new ListAppender<>();
    log.start();
    logger.addAppender(log);
    // Micrometer warns once per process, and later repeats the message at this level.
    logger.setLevel(Level.DEBUG);

    try (Leasehold locks = Leasehold.connect("memory:quiet")) {
      new LeaseholdMetrics(locks).bindTo(new SimpleMeterRegistry());
    } finally {
      logger.detachAppender(log);
      logger.setLevel(null);
    }

    assertThat(log.list).isEmpty();
  }
}
