package dev.leasehold.spring;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import dev.leasehold.Election;
import dev.leasehold.Hold;
import dev.leasehold.Leasehold;
import jakarta.annotation.PreDestroy;
import java.util.List;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.CountDownLatch;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Import;
import org.springframework.scheduling.concurrent.ThreadPoolTaskExecutor;

class ShutdownTest {
  private static final List<String> EVENTS = new CopyOnWriteArrayList<>();

  static class Orders {
    @Locked("order")
    public void pay(String caller) {
      EVENTS.add(caller);
    }
  }

  record Buffer(Orders orders) {
    @PreDestroy
    void flush() {
      orders.pay("destroy method");
    }
  }

  static class Workers extends ThreadPoolTaskExecutor {
    final CountDownLatch draining = new CountDownLatch(1);

    Workers() {
      setWaitForTasksToCompleteOnShutdown(true);
      setAwaitTerminationSeconds(120);
    }

    @Override
    public void shutdown() {
      draining.countDown();
      super.shutdown();
    }
  }

  @Import({Orders.class, Buffer.class, Workers.class})
  static class Shop {}

  @Import(Shop.class)
  static class ShopWithItsOwnClient {
    @Bean
    Leasehold locks() {
      return Leasehold.connect("memory:");
    }
  }

  @BeforeEach
  void clear() {
    EVENTS.clear();
  }

  @ParameterizedTest
  @ValueSource(classes = {Shop.class, ShopWithItsOwnClient.class})
  void theClientClosesAfterAllOtherBeans(Class<?> shop) {
    ConfigurableApplicationContext app = Apps.minimal(shop);
    Leasehold locks = app.getBean(Leasehold.class);
    Orders orders = app.getBean(Orders.class);
    Workers workers = app.getBean(Workers.class);
    workers.submit(() -> {
      workers.draining.await();
      orders.pay("queued task");
      return null;
    });

    app.close();

    assertThat(EVENTS).containsExactlyInAnyOrder("queued task", "destroy method");
    assertThatThrownBy(() -> locks.acquire("a")).hasMessageContaining("closed");
  }

  @Test
  void aClosedContextIsNoLongerTheLeader() throws Exception {
    ConfigurableApplicationContext app = Apps.minimal(Orders.class);
    Hold[] term = {null};
    app.getBean(Leasehold.class)
        .getElection("scheduler")
        .campaign(
            new Election.Listener() {
              @Override
              public void onElected(Hold hold) {
                term[0] = hold;
                EVENTS.add("elected");
              }

              @Override
              public void onDeposed() {
                EVENTS.add("deposed while held: " + term[0].isHeld());
              }
            });
    Apps.await(() -> EVENTS.contains("elected"));

    app.close();

    Apps.await(() -> !term[0].isHeld());
    assertThat(EVENTS).containsExactly("elected", "deposed while held: true");
  }
}
