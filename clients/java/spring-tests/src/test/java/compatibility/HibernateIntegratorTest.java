package compatibility;

import static org.assertj.core.api.Assertions.assertThat;

import dev.leasehold.spring.HibernateIntegrator;
import java.util.ArrayList;
import java.util.List;
import org.hibernate.Session;
import org.hibernate.SessionFactory;
import org.hibernate.boot.registry.BootstrapServiceRegistryBuilder;
import org.hibernate.cfg.Configuration;
import org.junit.jupiter.api.Test;

/** An application may name the integrator itself, as in the service file of a shaded jar. */
class HibernateIntegratorTest {
  @Test
  @SuppressWarnings("deprecation")
  void theIntegratorKeepsTheApplicationsInspector() {
    List<String> statements = new ArrayList<>();
    var services = new BootstrapServiceRegistryBuilder().applyIntegrator(new HibernateIntegrator());
    Configuration settings =
        new Configuration(services.build())
            .setProperty("hibernate.connection.url", "jdbc:h2:mem:")
            .setProperty("hibernate.cache.use_second_level_cache", "false")
            .setStatementInspector(
                sql -> {
                  statements.add(sql);
                  return sql;
                });

    try (SessionFactory factory = settings.buildSessionFactory();
        Session session = factory.openSession()) {
      assertThat(session.createNativeQuery("select 7", Integer.class).list()).containsExactly(7);
    }

    assertThat(statements).containsExactly("select 7");
  }
}
