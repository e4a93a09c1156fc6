package shop;

import org.junit.jupiter.api.Tag;

/** Repeats the requests on MariaDB. */
@Tag("long")
class SecondWriterOnMariadbTest extends SecondWriterTest {
  @Override
  Database database() {
    return Database.MARIADB;
  }
}
