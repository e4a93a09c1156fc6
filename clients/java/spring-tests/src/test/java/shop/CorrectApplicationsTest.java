package shop;

import static org.assertj.core.api.Assertions.assertThat;

import dev.leasehold.LeaseLock;
import dev.leasehold.Leasehold;
import dev.leasehold.LockOptions;
import dev.leasehold.spring.Locked;
import java.util.List;
import java.util.Objects;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.function.Consumer;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.MethodSource;
import org.springframework.aop.framework.AopContext;
import org.springframework.beans.factory.ObjectProvider;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.EnableAspectJAutoProxy;
import org.springframework.context.annotation.Import;
import org.springframework.context.annotation.Lazy;
import org.springframework.context.event.EventListener;

/** Applications that look as if they bypassed the proxy, but hold the lock during every call. */
class CorrectApplicationsTest {
  private static final List<Boolean> WAS_HELD = new CopyOnWriteArrayList<>();

  public record Order(long id, String state) {}

  /** The usual `order = repository.save(order)`. */
  static class SavedEntity {
    @Locked("order:#{#order.id}")
    public void pay(Order order) {
      order = new Order(order.id(), "paid");
      ship(order);
    }

    @Locked("order:#{#order.id}")
    public void ship(Order order) {
      work("order:" + order.id());
    }
  }

  static class CheckedArgument {
    @Locked("order:#{#id}")
    public void pay(String id) {
      ship(Objects.requireNonNull(id));
    }

    @Locked("order:#{#id}")
    public void ship(String id) {
      work("order:" + id);
    }
  }

  static class Overload {
    @Locked("order:#{#id}")
    public void pay(UUID id) {
      pay(id.toString());
    }

    @Locked("order:#{#id}")
    public void pay(String id) {
      work("order:" + id);
    }
  }

  static class NamedInnerClass {
    private class Step {
      void run() {
        count();
      }
    }

    @Locked("stock")
    public void restock() {
      new Step().run();
    }

    @Locked("stock")
    public void count() {
      work("stock");
    }
  }

  /** `self` is null only in a unit test without Spring. */
  static class SelfOrThis {
    @Autowired @Lazy SelfOrThis self;

    public void checkout(long id) {
      if (self != null) {
        self.pay(id);
      } else {
        pay(id);
      }
    }

    @Locked("order:#{#id}")
    public void pay(long id) {
      work("order:" + id);
    }
  }

  public interface Importer {
    void importOne(long id);

    default void importAll(List<Long> ids) {
      ids.forEach(this::importOne);
    }
  }

  /** Overrides the default method precisely to go through the proxy. */
  static class OverriddenDefault implements Importer {
    @Autowired ObjectProvider<OverriddenDefault> self;

    @Override
    public void importAll(List<Long> ids) {
      ids.forEach(self.getObject()::importOne);
    }

    @Override
    @Locked("order:#{#id}")
    public void importOne(long id) {
      work("order:" + id);
    }
  }

  /** A stage of a completed future runs at once, on this thread. */
  static class CompletedFuture {
    @Locked("stock")
    public void restock() {
      CompletableFuture.completedFuture(1).thenRun(() -> count());
    }

    @Locked("stock")
    public void count() {
      work("stock");
    }
  }

  static class PrivateHelper {
    @Locked("order:#{#id}")
    public void pay(long id) {
      finishPayment(id);
    }

    private void finishPayment(long id) {
      ship(id);
    }

    @Locked("order:#{#id}")
    public void ship(long id) {
      work("order:" + id);
    }
  }

  static class OtherParameterName {
    @Locked("account:#{#from}")
    public void transfer(long from, long to) {
      debit(from);
    }

    @Locked("account:#{#id}")
    public void debit(long id) {
      work("account:" + id);
    }
  }

  static class HoldsByGetLock {
    @Autowired Leasehold locks;

    public void checkout(long id) {
      LeaseLock lock = locks.getLock("order:" + id);
      lock.lock();
      try {
        pay(id);
      } finally {
        lock.unlock();
      }
    }

    @Locked("order:#{#id}")
    public void pay(long id) {
      work("order:" + id);
    }
  }

  @EnableAspectJAutoProxy(exposeProxy = true)
  static class ThroughTheProxy {
    @Autowired @Lazy ThroughTheProxy self;
    @Autowired ObjectProvider<ThroughTheProxy> provider;

    public void checkout(ThroughTheProxy another) {
      self.pay(1);
      provider.getObject().pay(2);
      ((ThroughTheProxy) AopContext.currentProxy()).pay(3);
      another.pay(4);
      List.of(5L).forEach(id -> self.pay(id));
      new Runnable() {
        @Override
        public void run() {
          self.pay(6);
        }
      }.run();
    }

    @Locked("order:#{#id}")
    public void pay(long id) {
      work("order:" + id);
    }
  }

  static class SelfAsInterface implements Importer {
    @Autowired @Lazy Importer self;

    public void checkout(long id) {
      if (self != null) {
        self.importOne(id);
      } else {
        importOne(id);
      }
    }

    @Override
    @Locked("order:#{#id}")
    public void importOne(long id) {
      work("order:" + id);
    }
  }

  static class Template {
    public void checkout(long id) {
      pay(id);
    }

    @Locked("order:#{#id}")
    public void pay(long id) {
      work("order:" + id);
    }
  }

  static class LockedOverride extends Template {
    @Override
    @Locked("order:#{#id}")
    public void checkout(long id) {
      super.checkout(id);
    }
  }

  static class StockLock {
    @Locked("stock")
    public void run(Runnable task) {
      task.run();
    }
  }

  @Import(StockLock.class)
  static class ReferenceUnderLock {
    @Autowired StockLock lock;

    public void restock() {
      lock.run(this::count);
    }

    @Locked("stock")
    public void count() {
      work("stock");
    }
  }

  @Import(StockLock.class)
  static class LambdaUnderLock {
    @Autowired StockLock lock;

    public void restock() {
      lock.run(() -> List.of(1, 2).forEach(shelf -> count()));
    }

    @Locked("stock")
    public void count() {
      work("stock");
    }
  }

  static class HelperUnderWithLock {
    @Autowired Leasehold locks;

    public void restock() {
      locks.withLockAsync("stock", LockOptions.defaults(), hold -> countShelves()).join();
    }

    private CompletableFuture<Void> countShelves() {
      count();
      return CompletableFuture.completedFuture(null);
    }

    @Locked("stock")
    public void count() {
      work("stock");
    }
  }

  /** The helper is protected and recursive, and only the locked listener leads to it. */
  static class LockedListener {
    @EventListener
    @Locked("stock")
    void on(Order event) {
      countShelves(2);
    }

    protected void countShelves(int shelves) {
      count();
      if (shelves > 1) {
        countShelves(shelves - 1);
      }
    }

    @Locked("stock")
    public void count() {
      work("stock");
    }
  }

  static class PublicHelper implements Runnable {
    @Override
    @Locked("stock")
    public void run() {
      step();
    }

    public void step() {
      count();
    }

    @Locked("stock")
    public void count() {
      work("stock");
    }
  }

  static class LazyBehindInterface {
    @Autowired ObjectProvider<Runnable> jobs;

    @Bean
    @Lazy
    static Runnable job() {
      return new PublicHelper();
    }
  }

  record Scenario<T>(Class<T> bean, Consumer<T> call) {
    @Override
    public String toString() {
      return bean.getSimpleName();
    }
  }

  static List<Scenario<?>> scenarios() {
    return List.of(
        new Scenario<>(SavedEntity.class, bean -> bean.pay(new Order(1, "new"))),
        new Scenario<>(CheckedArgument.class, bean -> bean.pay("1")),
        new Scenario<>(Overload.class, bean -> bean.pay(UUID.randomUUID())),
        new Scenario<>(NamedInnerClass.class, NamedInnerClass::restock),
        new Scenario<>(SelfOrThis.class, bean -> bean.checkout(1)),
        new Scenario<>(OverriddenDefault.class, bean -> bean.importAll(List.of(1L, 2L))),
        new Scenario<>(CompletedFuture.class, CompletedFuture::restock),
        new Scenario<>(PrivateHelper.class, bean -> bean.pay(1)),
        new Scenario<>(OtherParameterName.class, bean -> bean.transfer(1, 2)),
        new Scenario<>(HoldsByGetLock.class, bean -> bean.checkout(1)),
        new Scenario<>(ThroughTheProxy.class, bean -> bean.checkout(bean)),
        new Scenario<>(LazyBehindInterface.class, bean -> bean.jobs.getObject().run()),
        new Scenario<>(SelfAsInterface.class, bean -> bean.checkout(1)),
        new Scenario<>(LockedOverride.class, bean -> bean.checkout(1)),
        new Scenario<>(ReferenceUnderLock.class, ReferenceUnderLock::restock),
        new Scenario<>(LambdaUnderLock.class, LambdaUnderLock::restock),
        new Scenario<>(HelperUnderWithLock.class, HelperUnderWithLock::restock),
        new Scenario<>(LockedListener.class, bean -> bean.on(new Order(1, "new"))));
  }

  @ParameterizedTest
  @MethodSource("scenarios")
  <T> void applicationStartsAndHoldsItsLock(Scenario<T> scenario) {
    WAS_HELD.clear();

    try (App app = App.start(scenario.bean())) {
      scenario.call().accept(app.bean(scenario.bean()));
    }

    assertThat(WAS_HELD).containsOnly(true);
  }

  private static void work(String lock) {
    WAS_HELD.add(App.isHeld(lock));
  }
}
