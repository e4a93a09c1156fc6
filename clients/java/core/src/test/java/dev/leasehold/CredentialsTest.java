package dev.leasehold;

import static org.assertj.core.api.Assertions.assertThat;

import dev.leasehold.testkit.RedisServer;
import java.io.IOException;
import java.time.Duration;
import java.util.concurrent.atomic.AtomicBoolean;
import org.junit.jupiter.api.Test;

class CredentialsTest extends Fixture {
  private final AtomicBoolean failsOnce = new AtomicBoolean();
  private final AtomicBoolean hangsOnce = new AtomicBoolean();
  private volatile String password;

  private Credentials fetch() throws IOException, InterruptedException {
    if (hangsOnce.getAndSet(false)) {
      Thread.sleep(Long.MAX_VALUE);
    }
    if (failsOnce.getAndSet(false)) {
      throw new IOException("the vault is sealed");
    }
    return new Credentials("app", password);
  }

  private void rotate(RedisServer redis, String next) {
    password = next;
    redis.send("ACL SETUSER app on resetpass >" + next + " ~* &* +@all");
    redis.send("CLIENT KILL USER app");
  }

  @Test
  void aHoldOutlastsARotatedPasswordAndAFailedProvider() throws Exception {
    RedisServer redis = closing(RedisServer.start());
    rotate(redis, "first");
    Leasehold locks =
        closing(Leasehold.builder().url(redis.url()).credentials(this::fetch).build());

    try (Hold hold = locks.acquire(name, DEFAULTS.ttl(Duration.ofMinutes(2)))) {
      hangsOnce.set(true);
      failsOnce.set(true);
      rotate(redis, "second/@%");

      until(() -> redis.send("CLIENT LIST").contains("user=app"));
    }

    until(() -> redis.send("EXISTS leasehold:" + name).startsWith(":0"));
    assertThat(locks.closeWhenIdle(Duration.ofSeconds(LIMIT))).isTrue();
  }
}
