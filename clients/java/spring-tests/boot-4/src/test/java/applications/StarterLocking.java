package applications;

import applications.Application.LockedMethods;
import applications.Step.Style;
import dev.leasehold.LeaseLock;
import dev.leasehold.Leasehold;
import java.sql.Connection;
import org.jspecify.annotations.Nullable;
import org.springframework.jdbc.core.JdbcTemplate;

/** Locks and fences with Leasehold. */
class StarterLocking implements Locking {
  private final Leasehold locks;
  private final LockedMethods methods;
  private final JdbcTemplate sql;

  StarterLocking(Application application) {
    locks = application.bean(Leasehold.class);
    methods = application.bean(LockedMethods.class);
    sql = application.bean(JdbcTemplate.class);
  }

  @Override
  public void lock(Style style, long account, @Nullable Object entity, Runnable body) {
    Runnable call =
        switch (style) {
          case BLOCK -> () -> lockByHand(account, body);
          case METHOD -> () -> methods.plain(account, entity);
          case TRANSACTIONAL_METHOD -> () -> methods.transactional(account, entity);
          case FENCED_METHOD -> () -> methods.fenced(account, entity);
        };

    ScopedValue.where(LockedMethods.BODY, body).run(call);
  }

  private void lockByHand(long account, Runnable body) {
    LeaseLock lock = locks.getLock(Locking.nameOf(account));

    lock.lock();
    try {
      body.run();
    } finally {
      lock.unlock();
    }
  }

  @Override
  public void fence(long account) {
    sql.execute((Connection connection) -> {
      locks.getLock(Locking.nameOf(account)).currentHold().orElseThrow().fence(connection);
      return true;
    });
  }
}
