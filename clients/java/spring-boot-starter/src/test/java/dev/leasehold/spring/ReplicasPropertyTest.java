package dev.leasehold.spring;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;
import org.springframework.boot.WebApplicationType;
import org.springframework.boot.builder.SpringApplicationBuilder;
import org.springframework.core.env.Environment;
import org.springframework.core.env.SimpleCommandLinePropertySource;
import org.springframework.core.env.StandardEnvironment;

/** {@code leasehold.replicas} as an option of the store's URL. */
class ReplicasPropertyTest {
  private static Environment withReplicas(String value) {
    StandardEnvironment environment = new StandardEnvironment();
    environment
        .getPropertySources()
        .addFirst(new SimpleCommandLinePropertySource("--leasehold.replicas=" + value));
    return environment;
  }

  @ParameterizedTest
  @CsvSource({
    "redis://h:6379/0, auto, redis://h:6379/0?replicas=auto",
    "rediss://h?ca=x, ' 2 ', rediss://h?ca=x&replicas=2",
    "rediss://h#insecure, auto, rediss://h?replicas=auto#insecure",
    "redis://h, '', redis://h"
  })
  void thePropertyBecomesAnOption(String url, String value, String expected) {
    assertThat(ReplicasProperty.addTo(url, withReplicas(value))).isEqualTo(expected);
  }

  @Test
  void theStoreOfASharedAgentIsNotSilentlyKept() {
    assertThatThrownBy(() -> ReplicasProperty.addTo(null, withReplicas("auto")))
        .hasMessageContaining("the agent's URL");
  }

  @Test
  void theAgentReceivesItWithTheDerivedUrl() {
    SpringApplicationBuilder application =
        new SpringApplicationBuilder(LeaseholdAutoConfiguration.class).web(WebApplicationType.NONE);
    String[] arguments = {
      "--leasehold.url=", "--spring.data.redis.host=redis.invalid", "--leasehold.replicas=many"
    };

    assertThatThrownBy(() -> application.run(arguments))
        .hasStackTraceContaining("invalid replicas");
  }
}
