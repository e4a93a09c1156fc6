package shop;

import org.junit.jupiter.api.Tag;

/** Repeats the requests on PostgreSQL, with batch fetching. */
@Tag("long")
class OpenInViewOnPostgresqlTest extends OpenInViewTest {
  @Override
  Database database() {
    return Database.POSTGRESQL;
  }

  @Override
  String[] properties() {
    return new String[] {"spring.jpa.properties.hibernate.default_batch_fetch_size=16"};
  }
}
