package shop;

import static org.assertj.core.api.Assertions.assertThat;

import java.math.BigDecimal;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;

/** Repeats the requests on PostgreSQL. */
@Tag("long")
class OtherWriterOnPostgresqlTest extends OtherWriterTest {
  @Override
  Database database() {
    return Database.POSTGRESQL;
  }

  @Test
  void aChangeThatResemblesRoundingIsTakenOver() throws Throwable {
    otherHost.execute("alter table visit alter column fee type numeric");
    Billing.Visit visit = new Billing.Visit();
    visit.fee = new BigDecimal("0.40");

    shop.request(() -> {
      scopes.fenced(() -> entities.persist(visit));
      otherHost.execute("update visit set fee = 0");

      scopes.fenced(() -> assertThat(visit.fee).isZero());
    });
  }

  @Test
  void apparentRoundingOfAModifiedValueCausesAWarning() throws Throwable {
    otherHost.execute("alter table visit alter column fee type numeric");

    replaceFeeElsewhere("1.00", "1");
    replaceFeeElsewhere("1.005", "1.01");
    assertThat(app.warnings()).noneMatch(text -> text.contains("Visit.fee"));

    replaceFeeElsewhere("0.40", "0");
    assertThat(app.warnings()).anyMatch(text -> text.contains("Visit.fee"));
  }

  private void replaceFeeElsewhere(String written, String stored) throws Throwable {
    Billing.Visit visit = new Billing.Visit();
    visit.fee = new BigDecimal(written);

    shop.request(() -> {
      scopes.fenced(() -> entities.persist(visit));
      otherHost.update("update visit set fee = ?", new BigDecimal(stored));
      visit.fee = BigDecimal.TEN;
      scopes.fenced(() -> {});
    });
  }
}
