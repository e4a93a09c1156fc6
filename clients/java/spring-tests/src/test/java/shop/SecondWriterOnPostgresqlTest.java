package shop;

import org.junit.jupiter.api.Tag;

/** Repeats the requests on PostgreSQL. */
@Tag("long")
class SecondWriterOnPostgresqlTest extends SecondWriterTest {
  @Override
  Database database() {
    return Database.POSTGRESQL;
  }
}
