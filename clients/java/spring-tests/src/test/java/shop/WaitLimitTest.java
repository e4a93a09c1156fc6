package shop;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import dev.leasehold.Hold;
import dev.leasehold.LockBusyException;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.EnumSource;
import org.springframework.jdbc.core.JdbcTemplate;

/** Without a timeout, a thread waits at most 30 s if one of its transactions has rows. */
@Tag("long")
@Tag("servers")
class WaitLimitTest {
  private static final String READ = "select sold from item";
  private static final String WRITE = "insert into item values (1)";

  @ParameterizedTest
  @EnumSource(names = {"POSTGRESQL", "MARIADB", "H2"})
  void onlyTheWaitOfAWriterEnds(Database database) throws Exception {
    try (App app = Pool.start(database.create(), "memory:", Scopes.class);
        ExecutorService threads = Executors.newCachedThreadPool()) {
      app.bean(JdbcTemplate.class).execute("create table item (sold int)");
      Runnable lock = () -> new ManualLock(app).around(() -> {});
      Runnable lockOutside = () -> app.bean(Scopes.class).suspended(lock);

      try (Hold _ = App.OTHER_HOST.acquire("a")) {
        Future<?> reader = threads.submit(() -> after(app, READ, lock));
        Future<?> suspendedReader = threads.submit(() -> after(app, READ, lockOutside));
        Thread.sleep(3000);
        Future<?> writer = threads.submit(() -> after(app, WRITE, lock));
        Future<?> suspendedWriter = threads.submit(() -> after(app, WRITE, lockOutside));

        assertThatThrownBy(writer::get)
            .hasCauseInstanceOf(LockBusyException.class)
            .hasMessageContainingAll("30000 ms", "deadlock");
        assertThatThrownBy(suspendedWriter::get).hasCauseInstanceOf(LockBusyException.class);
        assertThat(reader).isNotDone();
        assertThat(suspendedReader).isNotDone();
      }
    }
  }

  private static void after(App app, String statement, Runnable work) {
    app.bean(Scopes.class)
        .inTransaction(() -> {
          app.bean(JdbcTemplate.class).execute(statement);
          work.run();
        });
  }
}
