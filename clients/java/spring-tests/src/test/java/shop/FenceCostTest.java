package shop;

import static org.assertj.core.api.Assertions.assertThat;

import dev.leasehold.testkit.RedisServer;
import java.util.Arrays;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.EnumSource;
import org.springframework.jdbc.core.JdbcTemplate;

/** Measures a fenced method against an unfenced one, and prints the ratio of their times. */
@Tag("long")
class FenceCostTest {
  private static final int WARM_UP_ROUNDS = 6;
  private static final int ROUNDS = 15;
  private static final int CALLS = 200;

  @ParameterizedTest
  @EnumSource(names = {"POSTGRESQL", "MARIADB"})
  void aFenceCostsOneWrite(Database database) throws Exception {
    try (RedisServer redis = RedisServer.start();
        App app = Pool.start(database.create(), redis.url(), Scopes.class)) {
      Scopes scopes = app.bean(Scopes.class);
      JdbcTemplate sql = app.bean(JdbcTemplate.class);
      sql.execute("create table account as select 0 as balance");
      Runnable deposit =
          () -> {
            long balance = sql.queryForObject("select balance from account", Long.class);
            sql.update("update account set balance = ?", balance + 1);
          };

      double[] ratios = new double[WARM_UP_ROUNDS + ROUNDS];
      Arrays.setAll(
          ratios,
          round -> time(() -> scopes.fenced(deposit)) / time(() -> scopes.unfenced(deposit)));

      double[] sorted = Arrays.stream(ratios).skip(WARM_UP_ROUNDS).sorted().toArray();
      System.out.printf(
          "%s: fenced / unfenced = %.2f (%.2f to %.2f)%n",
          database, sorted[ROUNDS / 2], sorted[0], sorted[ROUNDS - 1]);
      assertThat(app.bean(Pool.class).fenceStatements).hasValue(ratios.length * CALLS);
    }
  }

  private static double time(Runnable call) {
    long start = System.nanoTime();
    for (int i = 0; i < CALLS; i++) {
      call.run();
    }
    return System.nanoTime() - start;
  }
}
