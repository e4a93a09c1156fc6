package sale;

import dev.leasehold.FencedValue;
import dev.leasehold.Hold;
import dev.leasehold.Leasehold;
import java.sql.Connection;
import java.sql.SQLException;
import javax.sql.DataSource;
import org.springframework.data.redis.core.StringRedisTemplate;
import org.springframework.data.redis.core.script.RedisScript;

/** The code of the fencing guide. */
record Guide(Leasehold locks, DataSource dataSource, StringRedisTemplate redis) {
  void sql() throws Exception {
    try (Hold hold = locks.acquire("account:7");
        Connection connection = dataSource.getConnection()) {
      connection.setAutoCommit(false);
      try {
        hold.fence(connection);
        withdraw(connection);
        connection.commit();
      } catch (Exception e) {
        connection.rollback();
        throw e;
      }
    }
  }

  private static void withdraw(Connection connection) throws SQLException {
    connection.createStatement().execute("update account set balance = balance - 10");
  }

  void value() throws Exception {
    FencedValue.Eval eval =
        (script, keys, args) ->
            redis.execute(RedisScript.of(script, String.class), keys, args.toArray());

    try (Hold hold = locks.acquire("account:7")) {
      FencedValue balance = hold.fenceValue(eval, "balance:7");
      long cents = Long.parseLong(balance.get().orElse("0"));
      balance.set(String.valueOf(cents - 10));
    }
  }
}
