package shop;

import static java.nio.charset.StandardCharsets.ISO_8859_1;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import jakarta.persistence.EntityManager;
import jakarta.persistence.EntityManagerFactory;
import java.io.File;
import java.io.IOException;
import java.io.InputStream;
import java.net.URL;
import java.net.URLClassLoader;
import java.util.Locale;
import java.util.concurrent.Callable;
import javax.sql.DataSource;
import org.hibernate.Hibernate;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.orm.jpa.EntityManagerHolder;
import org.springframework.orm.jpa.SharedEntityManagerCreator;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import shop.SmallJpaApp.Shelf;

/** Runs an application on a Hibernate in which one internal method has another name. */
class UnknownHibernateTest {
  @Test
  @Tag("slow")
  void aMismatchInAListenerFailsOnlyCallsWithEntities() throws Exception {
    assertThat(runShopWithout("getExtraState")).isEqualTo(98);
  }

  @Tag("long")
  @ParameterizedTest
  @ValueSource(strings = {"applyStatementInspector", "getMappedTableDetails", "setMaybeLazySet"})
  void aMismatchElsewhereFailsOnlyCallsWithEntities(String method) throws Exception {
    assertThat(runShopWithout(method)).isEqualTo(98);
  }

  private static Object runShopWithout(String method) throws Exception {
    Thread thread = Thread.currentThread();
    ClassLoader original = thread.getContextClassLoader();

    try (URLClassLoader loader = new RenamingLoader(method)) {
      thread.setContextClassLoader(loader);
      Object shop = loader.loadClass(Shop.class.getName()).getConstructor().newInstance();
      return ((Callable<?>) shop).call();
    } finally {
      thread.setContextClassLoader(original);
    }
  }

  /** Returns the stock after a rejected sale, an unfenced one, and one that follows the remedy. */
  public static class Shop implements Callable<Integer> {
    @Override
    public Integer call() {
      try (App app = SmallJpaApp.start(Scopes.class)) {
        Scopes scopes = app.bean(Scopes.class);
        JdbcTemplate sql = new JdbcTemplate(app.bean(DataSource.class));
        EntityManagerFactory factory = app.bean(EntityManagerFactory.class);
        EntityManager entities = SharedEntityManagerCreator.createSharedEntityManager(factory);
        Runnable sell = () -> entities.find(Shelf.class, 1L).stock--;
        sql.execute("insert into shelf (id, stock) values (1, 100)");

        try (EntityManager openInView = factory.createEntityManager()) {
          TransactionSynchronizationManager.bindResource(
              factory, new EntityManagerHolder(openInView));
          Hibernate.initialize(entities.find(Shelf.class, 1L).labels);
          sql.execute("insert into shelf_labels (shelf_id, labels) values (1, 'new')");

          assertThatThrownBy(() -> scopes.fenced(sell))
              .isInstanceOf(IllegalStateException.class)
              .hasMessageContaining("spring.jpa.open-in-view=false")
              .hasCauseInstanceOf(NoSuchMethodError.class);
        } finally {
          TransactionSynchronizationManager.unbindResource(factory);
        }

        scopes.unfenced(sell);
        scopes.fenced(sell);
        return sql.queryForObject("select stock from shelf", Integer.class);
      } finally {
        App.OTHER_HOST.close();
      }
    }
  }

  private static final class RenamingLoader extends URLClassLoader {
    private final String method;

    RenamingLoader(String method) throws IOException {
      super(new URL[0], getPlatformClassLoader());
      this.method = method;

      for (String entry : System.getProperty("java.class.path").split(File.pathSeparator)) {
        addURL(new File(entry).toURI().toURL());
      }
    }

    @Override
    protected Class<?> findClass(String name) throws ClassNotFoundException {
      URL file =
          name.startsWith("org.hibernate.")
              ? findResource(name.replace('.', '/') + ".class")
              : null;
      if (file == null) {
        return super.findClass(name);
      }

      // A name of the same length keeps the class file valid.
      try (InputStream content = file.openStream()) {
        String code = new String(content.readAllBytes(), ISO_8859_1);
        byte[] renamed = code.replace(method, method.toUpperCase(Locale.ROOT)).getBytes(ISO_8859_1);
        return defineClass(name, renamed, 0, renamed.length);
      } catch (IOException e) {
        throw new ClassNotFoundException(name, e);
      }
    }
  }
}
