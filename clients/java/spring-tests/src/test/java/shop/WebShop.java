package shop;

import dev.leasehold.spring.Locked;
import dev.leasehold.testkit.Ports;
import jakarta.persistence.Cacheable;
import jakarta.persistence.CascadeType;
import jakarta.persistence.ElementCollection;
import jakarta.persistence.Embeddable;
import jakarta.persistence.Entity;
import jakarta.persistence.EntityManager;
import jakarta.persistence.FetchType;
import jakarta.persistence.Id;
import jakarta.persistence.ManyToOne;
import jakarta.persistence.OneToMany;
import jakarta.persistence.OneToOne;
import jakarta.persistence.PersistenceContext;
import jakarta.persistence.PostLoad;
import jakarta.persistence.Transient;
import jakarta.persistence.Version;
import java.io.InputStream;
import java.net.URI;
import java.util.ArrayList;
import java.util.List;
import java.util.Set;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.FutureTask;
import java.util.stream.Stream;
import org.springframework.beans.factory.annotation.Value;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.context.annotation.Bean;
import org.springframework.orm.jpa.persistenceunit.PersistenceManagedTypes;
import org.springframework.transaction.annotation.Transactional;
import org.springframework.web.bind.annotation.GetMapping;
import org.springframework.web.bind.annotation.RestController;

/** A web application with JPA as Spring Boot configures it, which includes open-in-view. */
@RestController
@EnableAutoConfiguration(
    excludeName = {
      "org.springframework.boot.autoconfigure.data.redis.RedisAutoConfiguration",
      "org.springframework.boot.autoconfigure.security.servlet.SecurityAutoConfiguration",
      "org.springframework.boot.data.redis.autoconfigure.DataRedisAutoConfiguration"
    })
class WebShop {
  @Entity(name = "item")
  static class Item {
    @Id long id;
    long stock;
    Box box;

    @OneToMany(mappedBy = "item", cascade = CascadeType.ALL, orphanRemoval = true)
    List<Review> reviews = new ArrayList<>();

    @ElementCollection Set<String> tags;

    @OneToOne(mappedBy = "item", cascade = CascadeType.ALL)
    Manual manual;

    public void sell() {
      stock--;
    }
  }

  @Embeddable
  static class Box {
    int width;
  }

  @Entity(name = "review")
  static class Review {
    @Id long id;
    @Version int version;
    int stars;

    @ManyToOne(fetch = FetchType.LAZY)
    Item item;
  }

  @Entity(name = "handbook")
  static class Manual {
    @Id long id;
    @OneToOne Item item;
  }

  @Cacheable
  @Entity(name = "price")
  static class Price {
    @Id long id;
    long cents;
    @Transient int loads;

    @PostLoad
    void countLoad() {
      loads++;
    }
  }

  /** The result of a native query. The tests drop its table. */
  @Entity(name = "total")
  static class Total {
    @Id long stock;
  }

  static class Till {
    @PersistenceContext EntityManager entities;

    @Locked(name = "item:#{#id}", fence = true)
    @Transactional
    public void sell(long id) {
      entities.find(Item.class, id).sell();
    }

    @Locked(name = "item:1", fence = true)
    @Transactional
    public void sell(Item item) {
      item.sell();
    }
  }

  @PersistenceContext EntityManager entities;

  @Value("${server.port}")
  private int port;

  private volatile Runnable handler;

  static App start(String database, String... properties) throws Exception {
    Stream<String> required =
        Stream.of(
            "spring.main.web-application-type=servlet",
            "server.address=127.0.0.1",
            "server.port=" + Ports.freePort(),
            "spring.datasource.url=" + database,
            "spring.jpa.hibernate.ddl-auto=create",
            "spring.jpa.properties.hibernate.cache.use_query_cache=true",
            "spring.jpa.properties.hibernate.javax.cache.missing_cache_strategy=create",
            "leasehold.fence.initialize-schema=always");

    return App.start(
        List.of(WebShop.class, Till.class, Scopes.class),
        Stream.concat(required, Stream.of(properties)).toArray(String[]::new));
  }

  @Bean
  static PersistenceManagedTypes entityTypes() {
    Stream<Class<?>> own =
        Stream.of(Item.class, Review.class, Manual.class, Price.class, Total.class);

    return PersistenceManagedTypes.of(
        Stream.concat(own, Billing.ENTITIES.stream()).map(Class::getName).toArray(String[]::new));
  }

  /** Sends a request that runs this code in the controller, and passes on its failure. */
  void request(Runnable controller) throws Throwable {
    FutureTask<?> task = new FutureTask<>(controller, null);
    handler = task;

    try (InputStream page = URI.create("http://127.0.0.1:" + port).toURL().openStream()) {
      page.readAllBytes();
      task.get();
    } catch (ExecutionException e) {
      throw e.getCause();
    }
  }

  @GetMapping("/")
  String handle() {
    handler.run();
    return "done";
  }
}
