package shop;

import org.junit.jupiter.api.Tag;

/** Repeats the requests on MariaDB, with a pool without auto-commit. */
@Tag("long")
class OpenInViewOnMariadbTest extends OpenInViewTest {
  @Override
  Database database() {
    return Database.MARIADB;
  }

  @Override
  String[] properties() {
    return new String[] {"spring.datasource.hikari.auto-commit=false"};
  }
}
