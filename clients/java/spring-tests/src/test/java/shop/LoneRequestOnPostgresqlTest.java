package shop;

import org.junit.jupiter.api.Tag;

/** Repeats the requests on PostgreSQL. */
@Tag("long")
class LoneRequestOnPostgresqlTest extends LoneRequestTest {
  @Override
  Database database() {
    return Database.POSTGRESQL;
  }
}
