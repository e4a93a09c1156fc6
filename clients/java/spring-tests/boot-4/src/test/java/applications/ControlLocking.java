package applications;

import applications.Step.Style;
import org.jspecify.annotations.Nullable;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.support.TransactionTemplate;

/** The control: its lock does nothing, and its fence only writes the lock's row. */
class ControlLocking implements Locking {
  private final TransactionTemplate transactions;
  private final JdbcTemplate sql;
  private final String upsert;

  ControlLocking(Application application) {
    transactions = new TransactionTemplate(application.bean(PlatformTransactionManager.class));
    sql = application.bean(JdbcTemplate.class);

    boolean isMariadb = application.tables().url.startsWith("jdbc:mariadb:");
    upsert =
        "insert into leasehold_fence (resource, token, claim) values (?, 1, 'control') "
            + (isMariadb ? "on duplicate key update" : "on conflict (resource) do update set")
            + " claim = 'control'";
  }

  @Override
  public void lock(Style style, long account, @Nullable Object entity, Runnable body) {
    if (!style.isTransactional()) {
      body.run();
      return;
    }

    transactions.executeWithoutResult(_ -> {
      if (style == Style.FENCED_METHOD) {
        fence(account);
      }
      body.run();
    });
  }

  @Override
  public void fence(long account) {
    sql.update(upsert, Locking.nameOf(account));
  }
}
