package bank;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import dev.leasehold.LockLostException;
import org.junit.jupiter.api.Test;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.boot.test.context.SpringBootTest;
import org.springframework.jdbc.core.JdbcTemplate;

@SpringBootTest(properties = "leasehold.url=memory:")
class AccountsTest {
  @Autowired Accounts accounts;
  @Autowired JdbcTemplate database;

  @Test
  void aStaleHolderWithdrawsNothing() {
    database.execute("create table account as select 7 as id, 100 as balance");
    accounts.withdraw(7, 10);

    database.update("update leasehold_fence set token = ?", Long.MAX_VALUE); // a newer holder
    assertThatThrownBy(() -> accounts.withdraw(7, 10)).isInstanceOf(LockLostException.class);

    assertThat(database.queryForObject("select balance from account", Long.class)).isEqualTo(90);
  }
}
