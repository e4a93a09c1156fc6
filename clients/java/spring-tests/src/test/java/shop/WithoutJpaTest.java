package shop;

import static org.assertj.core.api.Assertions.assertThat;

import java.io.File;
import java.net.URL;
import java.net.URLClassLoader;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.regex.Pattern;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.springframework.jdbc.core.JdbcTemplate;
import shop.LostUpdateTest.WithMyBatis;

/** An application whose class path has neither Hibernate nor JPA. */
@Tag("slow")
class WithoutJpaTest {
  private static final Pattern JPA_JARS =
      Pattern.compile("hibernate-.*|jakarta\\.(persistence|transaction)-.*|spring-orm-.*");

  /** Returns the balance after its deposits. */
  public static class MyBatisShop implements Callable<Integer> {
    @Override
    public Integer call() throws Exception {
      try (App app = Pool.start(Database.H2.create(), "memory:", WithMyBatis.class, Scopes.class)) {
        JdbcTemplate sql = app.bean(JdbcTemplate.class);
        Scopes scopes = app.bean(Scopes.class);
        WithMyBatis accounts = app.bean(WithMyBatis.class);
        sql.execute("create table account as select 1 as id, 0 as balance");

        accounts.deposit(() -> {});
        scopes.inTransaction(() -> scopes.unfenced(accounts::depositUnlocked));

        assertThat(app.warnings()).isEmpty();
        return sql.queryForObject("select balance from account", Integer.class);
      } finally {
        App.OTHER_HOST.close();
      }
    }
  }

  @Test
  void myBatisFencesWithoutJpa() throws Exception {
    Thread thread = Thread.currentThread();
    ClassLoader original = thread.getContextClassLoader();

    try (URLClassLoader loader = loaderWithoutJpa()) {
      thread.setContextClassLoader(loader);
      Class.forName("org.h2.Driver", true, loader);
      Object shop = loader.loadClass(MyBatisShop.class.getName()).getConstructor().newInstance();

      Object balance = ((Callable<?>) shop).call();

      assertThat(balance).isEqualTo(2);
      assertThat(loader.getResource("org/hibernate/Session.class")).isNull();
      assertThat(loader.getResource("jakarta/persistence/EntityManager.class")).isNull();
    } finally {
      thread.setContextClassLoader(original);
    }
  }

  private static URLClassLoader loaderWithoutJpa() throws Exception {
    List<URL> entries = new ArrayList<>();

    for (String entry : System.getProperty("java.class.path").split(File.pathSeparator)) {
      File file = new File(entry);
      if (!JPA_JARS.matcher(file.getName()).matches()) {
        entries.add(file.toURI().toURL());
      }
    }
    return new URLClassLoader(entries.toArray(URL[]::new), ClassLoader.getPlatformClassLoader());
  }
}
