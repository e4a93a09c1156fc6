package shop;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import com.zaxxer.hikari.HikariDataSource;
import jakarta.persistence.EntityManager;
import java.util.ArrayList;
import java.util.HashSet;
import java.util.List;
import java.util.Set;
import org.hibernate.Hibernate;
import org.hibernate.Session;
import org.hibernate.SessionFactory;
import org.hibernate.stat.Statistics;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.TestInstance;
import org.springframework.dao.OptimisticLockingFailureException;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DriverManagerDataSource;
import shop.WebShop.Box;
import shop.WebShop.Item;
import shop.WebShop.Manual;
import shop.WebShop.Price;
import shop.WebShop.Review;
import shop.WebShop.Till;
import shop.WebShop.Total;

/** A request reads, another host writes, and the request then calls a fenced method. */
@TestInstance(TestInstance.Lifecycle.PER_CLASS)
class OpenInViewTest {
  private App app;
  private WebShop shop;
  private Till till;
  private Scopes scopes;
  private EntityManager entities;
  private JdbcTemplate otherHost;

  Database database() {
    return Database.H2;
  }

  String[] properties() {
    return new String[0];
  }

  @BeforeAll
  void start() throws Exception {
    String url = database().create();
    app = WebShop.start(url, properties());
    shop = app.bean(WebShop.class);
    till = app.bean(Till.class);
    scopes = app.bean(Scopes.class);
    entities = shop.entities;

    String user = app.bean(HikariDataSource.class).getUsername();
    otherHost = new JdbcTemplate(new DriverManagerDataSource(url, user, ""));

    otherHost.execute("drop table total");
  }

  @AfterAll
  void stop() {
    app.close();
  }

  @BeforeEach
  void reset() {
    deleteItem();
    otherHost.execute("delete from price");
    otherHost.execute("insert into item (id, stock, width) values (1, 100, 10)");
    otherHost.execute("insert into item_tags (item_id, tags) values (1, 'new')");
    otherHost.execute("insert into price (id, cents) values (1, 50)");
    addReview(1);

    entities.getEntityManagerFactory().getCache().evictAll();
    app.log().list.clear();
  }

  private void deleteItem() {
    for (String table : List.of("handbook", "review", "item_tags", "item")) {
      otherHost.execute("delete from " + table);
    }
  }

  private void addReview(long id) {
    otherHost.update("insert into review (id, version, stars, item_id) values (?, 0, 3, 1)", id);
  }

  private void sellElsewhere() {
    otherHost.execute("update item set stock = stock - 1");
  }

  private long stored(String query) {
    return otherHost.queryForObject(query, Long.class);
  }

  private long stock() {
    return stored("select stock from item");
  }

  private Item findItem() {
    return entities.find(Item.class, 1L);
  }

  @Test
  void anEntityOfTheControllerIsReadAgain() throws Throwable {
    shop.request(() -> {
      findItem();
      sellElsewhere();
      till.sell(1);
    });

    assertThat(stock()).isEqualTo(98);
    assertThat(app.warnings()).isEmpty();
  }

  @Test
  void onlyAnEarlierEntityCostsAQuery() throws Throwable {
    Statistics statistics =
        entities.getEntityManagerFactory().unwrap(SessionFactory.class).getStatistics();
    statistics.setStatisticsEnabled(true);

    shop.request(() -> {
      scopes.fenced(() -> {});
      assertThat(statistics.getPrepareStatementCount()).isZero();

      entities.find(Price.class, 1L);
      statistics.clear();
      scopes.fenced(() -> {});
      assertThat(statistics.getPrepareStatementCount()).isEqualTo(1);
    });
  }

  @Test
  void anEntityOfAnEarlierFencedCallIsReadAgain() throws Throwable {
    shop.request(() -> {
      till.sell(1);
      sellElsewhere();
      till.sell(1);
    });

    assertThat(stock()).isEqualTo(97);
  }

  @Test
  void aProxyIsReadAgainAndKeepsItsIdentity() throws Throwable {
    shop.request(() -> {
      Item proxy = entities.getReference(Item.class, 1L);
      Hibernate.initialize(proxy);
      sellElsewhere();

      till.sell(proxy);

      assertThat(findItem()).isSameAs(proxy);
    });

    assertThat(stock()).isEqualTo(98);
  }

  @Test
  void aPassedEntityStaysManagedWithItsLazyCollections() throws Throwable {
    shop.request(() -> {
      Item item = findItem();
      Set<String> tagsOfTheView = item.tags;
      sellElsewhere();

      till.sell(item);

      assertThat(entities.contains(item)).isTrue();
      assertThat(Hibernate.isInitialized(item.reviews)).isFalse();
      assertThat(item.reviews).hasSize(1);
      assertThat(tagsOfTheView).containsExactly("new");
    });

    assertThat(stock()).isEqualTo(98);
  }

  @Test
  void loadedCollectionsAndTheirEntitiesAreReadAgain() throws Throwable {
    shop.request(() -> {
      Item item = findItem();
      Review first = item.reviews.get(0);
      Hibernate.initialize(item.tags);
      addReview(2);
      otherHost.execute("update review set stars = 4");
      otherHost.execute("update item_tags set tags = 'used'");

      scopes.fenced(() -> {
        assertThat(item.reviews).hasSize(2).contains(first);
        item.reviews.forEach(review -> review.stars++);
        item.tags.add("cheap");
      });
    });

    assertThat(stored("select sum(stars) from review")).isEqualTo(10);
    assertThat(otherHost.queryForList("select tags from item_tags", String.class))
        .containsExactlyInAnyOrder("used", "cheap");
  }

  @Test
  void aCallerCanIterateOverACollectionThatChanges() throws Throwable {
    addReview(2);

    shop.request(() -> {
      for (Review review : findItem().reviews) {
        addReview(review.id + 10);
        scopes.fenced(() -> review.stars++);
      }
    });

    assertThat(stored("select count(*) from review where stars = 4")).isEqualTo(2);
  }

  @Test
  void aPassedCollectionOrEmbeddedValueIsStillSaved() throws Throwable {
    shop.request(() -> {
      Box box = findItem().box;
      Set<String> tags = findItem().tags;
      Hibernate.initialize(tags);
      sellElsewhere();

      scopes.fenced(() -> {
        box.width++;
        tags.add("cheap");
      });
    });

    assertThat(stock()).isEqualTo(99);
    assertThat(stored("select width from item")).isEqualTo(11);
    assertThat(stored("select count(*) from item_tags")).isEqualTo(2);
  }

  @Test
  void aChangeToAnOutdatedCollectionOrEmbeddedValueFails() throws Throwable {
    shop.request(() -> {
      Box box = findItem().box;
      otherHost.execute("update item set width = 20");

      assertThatThrownBy(() -> scopes.fenced(() -> box.width++))
          .isInstanceOf(OptimisticLockingFailureException.class);

      scopes.fenced(() -> findItem().box.width++);
    });
    shop.request(() -> {
      Set<String> tags = findItem().tags;
      Hibernate.initialize(tags);
      otherHost.execute("update item_tags set tags = 'used'");
      scopes.fenced(() -> {});

      assertThatThrownBy(() -> scopes.fenced(() -> tags.add("cheap")))
          .isInstanceOf(OptimisticLockingFailureException.class);
    });

    assertThat(stored("select width from item")).isEqualTo(21);
  }

  @Test
  void aPassedListIsKeptWhateverTheOrderOfItsRows() throws Throwable {
    shop.request(() -> {
      Item item = findItem();
      List<Review> reviews = item.reviews;
      Hibernate.initialize(reviews);

      for (long id : List.of(9L, 5L, 7L)) {
        Review review = new Review();
        review.id = id;
        review.item = item;
        scopes.fenced(() -> reviews.add(0, review));
      }
    });

    assertThat(stored("select count(*) from review")).isEqualTo(4);
  }

  @Test
  void aVersionThatTheControllerHasSeenStillProtectsTheRow() throws Throwable {
    shop.request(() -> {
      Review review = entities.find(Review.class, 1L);
      otherHost.execute("update review set stars = 4, version = 1");

      scopes.fenced(() -> assertThat(review.stars).isEqualTo(4));
      assertThatThrownBy(() -> scopes.fenced(() -> review.stars = 1))
          .isInstanceOf(OptimisticLockingFailureException.class);

      scopes.fenced(() -> entities.find(Review.class, 1L).stars++);
    });

    assertThat(stored("select stars from review")).isEqualTo(5);
  }

  @Test
  void anEntityWithAnUnchangedRowIsNotLoadedAgain() throws Throwable {
    shop.request(() -> {
      Price price = entities.find(Price.class, 1L);

      scopes.fenced(() -> {});

      assertThat(price.loads).isEqualTo(1);
    });
  }

  @Test
  void aLoadedCollectionIsReadableAfterARollback() throws Throwable {
    shop.request(() -> {
      Item item = findItem();
      Hibernate.initialize(item.reviews);
      addReview(2);

      assertThatThrownBy(() -> scopes.fenced(() -> Integer.parseInt("sold out")))
          .isInstanceOf(NumberFormatException.class);

      assertThat(item.reviews).hasSize(2);
    });
  }

  @Test
  void aModifiedChildIsKept() throws Throwable {
    for (int stars : List.of(4, 5)) {
      shop.request(() -> {
        findItem().reviews.get(0).stars = stars;
        sellElsewhere();
        till.sell(1);
      });
    }

    assertThat(stored("select stars from review")).isEqualTo(5);
    assertThat(stock()).isEqualTo(96);
    assertThat(app.warnings()).isEmpty();
  }

  @Test
  void anUnflushedCollectionChangeIsKept() throws Throwable {
    shop.request(() -> {
      findItem().tags.add("cheap");
      findItem().reviews.clear();
      scopes.fenced(() -> {});
    });

    assertThat(stored("select count(*) from item_tags")).isEqualTo(2);
    assertThat(stored("select count(*) from review")).isZero();
  }

  @Test
  void anAssignedOrDroppedCollectionIsKept() throws Throwable {
    shop.request(() -> {
      findItem().tags = new HashSet<>(Set.of("red", "round"));
      scopes.fenced(() -> {});
    });
    assertThat(stored("select count(*) from item_tags")).isEqualTo(2);

    shop.request(() -> {
      findItem().tags = null;
      scopes.fenced(() -> {});
    });
    assertThat(stored("select count(*) from item_tags")).isZero();
  }

  @Test
  void aNewEntityBehindAnInverseReferenceIsKept() throws Throwable {
    shop.request(() -> {
      Item item = findItem();
      item.manual = new Manual();
      item.manual.item = item;
      scopes.fenced(() -> {});
    });

    assertThat(stored("select count(*) from handbook")).isEqualTo(1);
  }

  @Test
  void aReadOnlyEntityIsReadAgainAndStaysReadOnly() throws Throwable {
    shop.request(() -> {
      Item item = findItem();
      entities.unwrap(Session.class).setReadOnly(item, true);
      sellElsewhere();

      till.sell(item);

      assertThat(item.stock).isEqualTo(98);
    });

    assertThat(stock()).isEqualTo(99);
  }

  @Test
  void anEntityThatWasDeletedMeanwhileStopsNothing() throws Throwable {
    shop.request(() -> {
      Item item = findItem();
      Hibernate.initialize(item.reviews);
      deleteItem();

      scopes.fenced(() -> {
        assertThat(findItem()).isNull();
        entities.find(Price.class, 1L).cents++;
      });

      assertThat(item.stock).isEqualTo(100);
      assertThat(item.tags).isEmpty();
      scopes.fenced(() -> entities.find(Price.class, 1L).cents++);
    });

    assertThat(stored("select cents from price")).isEqualTo(52);
  }

  @Test
  void aChangeToADeletedEntityStillFails() throws Throwable {
    shop.request(() -> {
      Item item = findItem();
      deleteItem();

      assertThatThrownBy(() -> till.sell(item))
          .isInstanceOf(OptimisticLockingFailureException.class);
    });
  }

  @Test
  void aDeletedEntityCanBeCreatedAgain() throws Throwable {
    shop.request(() -> {
      findItem();
      deleteItem();
      Item successor = new Item();
      successor.id = 1;
      successor.stock = 5;

      scopes.fenced(() -> entities.persist(successor));
      sellElsewhere();
      till.sell(1);
    });

    assertThat(stock()).isEqualTo(3);
  }

  @Test
  void anEntityWithoutATableStopsNothing() throws Throwable {
    shop.request(() -> {
      Object total =
          entities.createNativeQuery("select stock from item", Total.class).getSingleResult();

      till.sell(1);

      assertThat(entities.contains(total)).isTrue();
    });

    assertThat(stock()).isEqualTo(99);
  }

  @Test
  void onlyAFencedTransactionBypassesTheEntityCache() throws Throwable {
    List<Long> seen = new ArrayList<>();
    Runnable read = () -> seen.add(entities.find(Price.class, 1L).cents);
    shop.request(read);
    otherHost.execute("update price set cents = 60");

    shop.request(() -> {
      scopes.fenced(() -> {});
      scopes.inTransaction(read);
    });
    shop.request(() -> scopes.fenced(read));

    assertThat(seen).containsExactly(50L, 50L, 60L);
  }

  @Test
  void onlyAFencedTransactionBypassesTheQueryCache() throws Throwable {
    List<Long> seen = new ArrayList<>();
    Runnable read =
        () ->
            seen.add(
                entities
                    .createQuery("select sum(cents) from price", Long.class)
                    .setHint("org.hibernate.cacheable", true)
                    .getSingleResult());
    entities.getEntityManagerFactory().unwrap(SessionFactory.class).getCache().evictAllRegions();
    shop.request(read);
    otherHost.execute("update price set cents = 60");

    shop.request(() -> {
      scopes.fenced(() -> {});
      scopes.inTransaction(read);
      scopes.fenced(read);
    });

    assertThat(seen).containsExactly(50L, 50L, 60L);
  }
}
