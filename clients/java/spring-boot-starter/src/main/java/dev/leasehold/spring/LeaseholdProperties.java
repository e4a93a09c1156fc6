package dev.leasehold.spring;

import java.time.Duration;
import java.time.temporal.ChronoUnit;
import org.jspecify.annotations.Nullable;
import org.springframework.boot.context.properties.ConfigurationProperties;
import org.springframework.boot.context.properties.bind.DefaultValue;
import org.springframework.boot.convert.DurationUnit;

/**
 * The {@code leasehold.*} properties. A duration without a unit is in seconds.
 *
 * <p>{@code leasehold.replicas}, which makes locks wait for Redis replicas, is not a component: the
 * starter adds it to the store's URL.
 *
 * @param url the store; by default that of {@code agent}, or of {@code spring.data.redis.*}
 * @param fallback a database that serves while Redis is down
 * @param agent the Unix socket of a running agent
 * @param program the binary to start the agent from, instead of the bundled one
 * @param label how {@code leasehold list} names this application; by default its name
 * @param timeout how long a {@link Locked} method waits for its lock by default
 * @param ttl how long the lock of a {@link Locked} method or the registry outlives a crashed host
 */
@ConfigurationProperties("leasehold")
public record LeaseholdProperties(
    @Nullable String url,
    @Nullable String fallback,
    @Nullable String agent,
    @Nullable String program,
    @Nullable String label,
    @DefaultValue("30s") @DurationUnit(ChronoUnit.SECONDS) Duration timeout,
    @DefaultValue("30s") @DurationUnit(ChronoUnit.SECONDS) Duration ttl) {

  /** Leaves out the URLs, which may contain passwords. */
  @Override
  public String toString() {
    return "LeaseholdProperties[timeout=" + timeout + ", ttl=" + ttl + "]";
  }
}
