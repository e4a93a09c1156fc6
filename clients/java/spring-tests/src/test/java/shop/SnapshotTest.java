package shop;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.springframework.dao.OptimisticLockingFailureException;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DriverManagerDataSource;
import shop.WebShop.Item;
import shop.WebShop.Till;

/** Open-in-view on MariaDB, with a pool without auto-commit and {@code leasehold.verify=fail}. */
@Tag("servers")
class SnapshotTest {
  private static App app;
  private static WebShop shop;
  private static JdbcTemplate otherHost;

  @BeforeAll
  static void start() throws Exception {
    String url = Database.MARIADB.create();
    app = WebShop.start(url, "spring.datasource.hikari.auto-commit=false", "leasehold.verify=fail");
    shop = app.bean(WebShop.class);
    otherHost = new JdbcTemplate(new DriverManagerDataSource(url));
  }

  @AfterAll
  static void stop() {
    app.close();
  }

  @BeforeEach
  void reset() {
    otherHost.execute("replace into item (id, stock, width) values (1, 100, 10)");
  }

  private static long stock() {
    return otherHost.queryForObject("select stock from item", Long.class);
  }

  @Test
  void theSnapshotBeginsAfterTheFence() throws Throwable {
    shop.request(() -> {
      shop.entities.createQuery("select count(*) from item").getSingleResult();
      otherHost.execute("update item set stock = stock - 1");
      app.bean(Till.class).sell(1);
    });

    assertThat(stock()).isEqualTo(98);
  }

  @Test
  void anUnmodifiedEntityIsNotRejected() throws Throwable {
    shop.request(() -> app.bean(Till.class).sell(shop.entities.find(Item.class, 1L)));

    assertThat(stock()).isEqualTo(99);
  }

  @Test
  void aModifiedEntityIsSavedWithoutAnotherWrite() throws Throwable {
    shop.request(() -> {
      shop.entities.find(Item.class, 1L).sell();
      app.bean(Till.class).sell(1);
    });

    assertThat(stock()).isEqualTo(98);
  }

  @Test
  void aModifiedEntityIsRejectedAfterAnotherWrite() throws Throwable {
    shop.request(() -> {
      shop.entities.find(Item.class, 1L).sell();
      otherHost.execute("update item set stock = stock - 10");

      assertThatThrownBy(() -> app.bean(Till.class).sell(1))
          .isInstanceOf(OptimisticLockingFailureException.class)
          .hasMessageContaining("Item.stock");
    });

    assertThat(stock()).isEqualTo(90);
  }
}
