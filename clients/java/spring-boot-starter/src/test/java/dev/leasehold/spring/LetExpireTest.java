package dev.leasehold.spring;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import dev.leasehold.Leasehold;
import dev.leasehold.testkit.RedisServer;
import java.time.Duration;
import java.util.List;
import java.util.UUID;
import java.util.function.Supplier;
import java.util.stream.Stream;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;
import org.springframework.context.ConfigurableApplicationContext;
import reactor.core.publisher.Mono;

/** A nested {@code letExpire()}. Its cooldowns outlast the tests, so they have their own store. */
class LetExpireTest {
  private static RedisServer redis;
  private static ConfigurableApplicationContext app;
  private static Leasehold locks;
  private static Service service;

  static class Service {
    @Locked(names = "#{#names}", lease = "1h")
    public void withLease(List<String> names, Runnable body) {
      body.run();
    }

    @Locked("#{#name}")
    public void withoutLease(String name, Runnable body) {
      body.run();
    }

    @Locked(name = "#{#name}", lease = "1h")
    public <T> Mono<T> mono(String name, Supplier<Mono<T>> body) {
      return body.get();
    }
  }

  @BeforeAll
  static void start() throws Exception {
    redis = RedisServer.start();
    app = Apps.minimal(Service.class, "leasehold.url=" + redis.url());
    locks = app.getBean(Leasehold.class);
    service = app.getBean(Service.class);
    locks.ping(Duration.ofMinutes(2));
  }

  @AfterAll
  static void stop() throws Exception {
    app.close();
    locks.close();
    redis.close();
  }

  /** Each row has the names of the outer method, and those of the nested one. */
  @ParameterizedTest
  @CsvSource({"a, a", "a b, a", "a b, b", "a b, a b", "a, a b", "a, b c"})
  void theCallerKeepsItsLocksAndOthersThenWait(String outerNames, String innerNames) {
    String prefix = UUID.randomUUID().toString();
    List<String> outer = Stream.of(outerNames.split(" ")).map(prefix::concat).toList();
    List<String> inner = Stream.of(innerNames.split(" ")).map(prefix::concat).toList();

    service.withLease(
        outer,
        () -> {
          service.withLease(inner, LetExpireTest::letExpire);
          CurrentLock.assertHeld();
        });

    inner.forEach(LetExpireTest::assertBlockedForAnHour);
    assertThat(outer)
        .filteredOn(name -> !inner.contains(name))
        .allMatch(name -> locks.inspect(name).holders().isEmpty());
  }

  @Test
  void aLockWithoutALeaseCostsNoOtherItsCooldown() {
    Runnable nested =
        () -> service.withLease(List.of("unleased", "with-lease"), LetExpireTest::letExpire);

    assertThatThrownBy(() -> service.withoutLease("unleased", nested))
        .hasMessageContaining("\"unleased\" has no lease");

    assertBlockedForAnHour("with-lease");
  }

  @Test
  void aReactiveCallerKeepsItsLockAndOthersThenWait() throws Exception {
    Mono<Boolean> nested =
        service.mono(
            "reactive",
            () -> {
              letExpire();
              return Mono.just(CurrentLock.hold().isHeld());
            });

    assertThat(service.mono("reactive", () -> nested).block()).isTrue();

    Apps.await(() ->
        locks.inspect("reactive").holders().stream()
            .noneMatch(claim -> claim.state().equals("live")));
    assertBlockedForAnHour("reactive");
  }

  private static void letExpire() {
    CurrentLock.hold().letExpire();
  }

  private static void assertBlockedForAnHour(String name) {
    assertThat(locks.tryAcquire(name)).isEmpty();
    assertThat(locks.inspect(name).holders().get(0).leaseLeft())
        .isBetween(Duration.ofMinutes(50), Duration.ofMinutes(61));
  }
}
