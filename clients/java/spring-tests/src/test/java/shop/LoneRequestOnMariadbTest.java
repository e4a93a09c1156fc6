package shop;

import org.junit.jupiter.api.Tag;

/** Repeats the requests on MariaDB. */
@Tag("long")
class LoneRequestOnMariadbTest extends LoneRequestTest {
  @Override
  Database database() {
    return Database.MARIADB;
  }
}
