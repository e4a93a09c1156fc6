package shop;

import com.zaxxer.hikari.HikariDataSource;
import jakarta.persistence.EntityManager;
import java.util.List;
import org.hibernate.Hibernate;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.TestInstance;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DriverManagerDataSource;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.support.TransactionTemplate;
import shop.Billing.Customer;
import shop.Billing.Invoice;
import shop.Billing.Profile;

/**
 * Runs the {@link WebShop} with two customers. The first has three invoices, of which one is due.
 */
@TestInstance(TestInstance.Lifecycle.PER_CLASS)
abstract class BillingFixture {
  /** In the order in which their rows can be deleted. */
  static final List<String> TABLES =
      List.of(
          "customer_clubs",
          "customer_branches",
          "customer_phones",
          "customer_quotas",
          "reminder",
          "memo",
          "visit",
          "card",
          "invoice",
          "club",
          "customer",
          "profile",
          "rate",
          "seat");

  App app;
  WebShop shop;
  Scopes scopes;
  EntityManager entities;
  JdbcTemplate otherHost;

  Database database() {
    return Database.H2;
  }

  /** Lets a call run although an argument leads to old data, so that a test sees that data. */
  String[] properties() {
    return new String[] {"leasehold.verify=warn"};
  }

  @BeforeAll
  void start() throws Exception {
    String url = database().create();
    app = WebShop.start(url, properties());
    shop = app.bean(WebShop.class);
    scopes = app.bean(Scopes.class);
    entities = shop.entities;

    String user = app.bean(HikariDataSource.class).getUsername();
    otherHost = new JdbcTemplate(new DriverManagerDataSource(url, user, ""));
  }

  @AfterAll
  void stop() {
    app.close();
  }

  @BeforeEach
  void reset() {
    otherHost.batchUpdate(
        TABLES.stream().map(table -> "delete from " + table).toArray(String[]::new));
    otherHost.batchUpdate(
        "insert into customer (id, charged, city) values (1, 0, 'Oslo'), (2, 0, null)",
        "insert into invoice (id, cents, due, customer_id) values (1, 500, false, 1), (2, 400, false, 1), (3, 100, true, 1)",
        "insert into seat (aisle, place) values (1, 1), (1, 2)",
        "insert into club (id) values (1), (2)",
        "insert into customer_clubs (members_id, clubs_id) values (1, 1), (2, 1)",
        "insert into customer_branches (customer_id, city) values (1, 'Rome'), (1, 'Bern')",
        "insert into customer_phones (customer_id, phones_order, phones) values (1, 0, 'a'), (1, 1, 'b')",
        "insert into customer_quotas (customer_id, quotas_key, quotas) values (1, 'day', 5)",
        "insert into memo (id, priority, customer_id) values (1, 0, 1), (2, 0, 1)",
        "insert into reminder (id, days) values (2, 14)",
        "insert into rate (country, tier, cents) values ('no', 1, 10), ('no', 2, 20)");
    scopes.inTransaction(() -> entities.persist(new Profile()));

    Billing.CALLBACKS.clear();
    app.log().list.clear();
  }

  Customer customer() {
    return entities.find(Customer.class, 1L);
  }

  Customer customerWithDueInvoices() {
    return query("from customer c join fetch c.invoices i where i.due", Customer.class).get(0);
  }

  Invoice invoice(long id) {
    return entities.find(Invoice.class, id);
  }

  Invoice newInvoice(long id) {
    Invoice invoice = new Invoice();
    invoice.id = id;
    invoice.customer = customer();
    return invoice;
  }

  Profile profile() {
    return entities.find(Profile.class, 0L);
  }

  <T> List<T> query(String text, Class<T> type) {
    return entities.createQuery(text, type).getResultList();
  }

  void update(String statement) {
    entities.createQuery(statement).executeUpdate();
  }

  /** Loads each of the customer's collections. */
  static List<Object> collectionsOf(Customer customer) {
    List<Object> collections =
        List.of(
            customer.invoices,
            customer.visits,
            customer.memos,
            customer.clubs,
            customer.branches,
            customer.phones,
            customer.quotas);

    collections.forEach(Hibernate::initialize);
    return collections;
  }

  void fencedById(Runnable body) {
    fencedWith(1L, body);
  }

  void fencedWith(Object argument, Runnable body) {
    Scopes.BODY.set(body);
    try {
      scopes.fencedWith(argument);
    } finally {
      Scopes.BODY.remove();
    }
  }

  void inNewTransaction(Runnable work) {
    TransactionTemplate template =
        new TransactionTemplate(app.bean(PlatformTransactionManager.class));
    template.setPropagationBehavior(TransactionDefinition.PROPAGATION_REQUIRES_NEW);
    template.executeWithoutResult(status -> work.run());
  }

  long stored(String query) {
    return otherHost.queryForObject(query, Long.class);
  }
}
