package dev.leasehold.spring;

import static org.assertj.core.api.Assertions.assertThat;

import dev.leasehold.Leasehold;
import io.micrometer.core.instrument.MeterRegistry;
import io.micrometer.core.instrument.simple.SimpleMeterRegistry;
import java.util.List;
import org.junit.jupiter.api.Test;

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
}
