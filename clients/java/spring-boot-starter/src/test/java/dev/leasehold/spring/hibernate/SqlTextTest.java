package dev.leasehold.spring.hibernate;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTimeoutPreemptively;

import java.time.Duration;
import java.util.Set;
import org.junit.jupiter.api.Test;

class SqlTextTest {
  /** A scan of the whole script for each of its statements would take many minutes. */
  @Test
  void aLongScriptIsScannedInLinearTime() {
    SqlText script = new SqlText("update item set stock = 1 where id = 1;".repeat(30_000));

    Set<SqlText.Write> writes = assertTimeoutPreemptively(Duration.ofMinutes(1), script::writes);

    assertEquals(Set.of(new SqlText.Write("item", "stock")), writes);
  }
}
