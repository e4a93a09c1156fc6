package bank;

import dev.leasehold.spring.Locked;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.stereotype.Service;
import org.springframework.transaction.annotation.Transactional;

@Service
class Accounts {
  @Autowired private JdbcTemplate database;

  @Locked(name = "account:#{#id}", fence = true)
  @Transactional
  public void withdraw(long id, long cents) {
    long balance =
        database.queryForObject("select balance from account where id = ?", Long.class, id);
    database.update("update account set balance = ? where id = ?", balance - cents, id);
  }
}
