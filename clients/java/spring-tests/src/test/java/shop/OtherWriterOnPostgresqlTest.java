package shop;

import org.junit.jupiter.api.Tag;

/** Repeats the requests on PostgreSQL. */
@Tag("long")
class OtherWriterOnPostgresqlTest extends OtherWriterTest {
  @Override
  Database database() {
    return Database.POSTGRESQL;
  }
}
