package shop;

import org.junit.jupiter.api.Tag;

/** Repeats the requests on MariaDB. */
@Tag("long")
class OtherWriterOnMariadbTest extends OtherWriterTest {
  @Override
  Database database() {
    return Database.MARIADB;
  }
}
