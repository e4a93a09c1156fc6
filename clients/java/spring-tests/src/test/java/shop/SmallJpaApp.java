package shop;

import jakarta.persistence.ElementCollection;
import jakarta.persistence.Embeddable;
import jakarta.persistence.Entity;
import jakarta.persistence.EntityManagerFactory;
import jakarta.persistence.FetchType;
import jakarta.persistence.Id;
import jakarta.persistence.Lob;
import jakarta.persistence.Version;
import java.sql.Blob;
import java.sql.Clob;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import javax.sql.DataSource;
import org.hibernate.resource.jdbc.spi.StatementInspector;
import org.springframework.beans.factory.annotation.Value;
import org.springframework.boot.jdbc.DataSourceBuilder;
import org.springframework.context.annotation.Bean;
import org.springframework.jdbc.datasource.SimpleDriverDataSource;
import org.springframework.mock.web.MockHttpServletRequest;
import org.springframework.orm.jpa.JpaTransactionManager;
import org.springframework.orm.jpa.LocalContainerEntityManagerFactoryBean;
import org.springframework.orm.jpa.persistenceunit.PersistenceManagedTypes;
import org.springframework.orm.jpa.support.OpenEntityManagerInViewInterceptor;
import org.springframework.orm.jpa.vendor.HibernateJpaVendorAdapter;
import org.springframework.transaction.annotation.EnableTransactionManagement;
import org.springframework.web.context.request.ServletWebRequest;

/** JPA with few entities and no web server, for tests that need an application of their own. */
@EnableTransactionManagement
class SmallJpaApp {
  static final StatementInspector INSPECTOR = sql -> sql;

  @Entity(name = "shelf")
  static class Shelf {
    @Id long id;
    long stock;
    @ElementCollection Set<String> labels;
  }

  @Entity(name = "room")
  static class Room {
    @Id long id;
    long visits;
    @Lob Blob photo;
    @Lob Clob notes;
    Seats seats = new Seats();
  }

  @Entity(name = "poster")
  static class Poster {
    @Id long id;
    @Version long version;
    long views;
  }

  @Embeddable
  static class Seats {
    @ElementCollection(fetch = FetchType.EAGER)
    Set<String> guests = new HashSet<>();
  }

  static App start(Class<?> service, String... properties) {
    return App.start(List.of(SmallJpaApp.class, service), properties);
  }

  static void withOpenInView(App app, Runnable controller) {
    var request = new ServletWebRequest(new MockHttpServletRequest());
    var interceptor = new OpenEntityManagerInViewInterceptor();
    interceptor.setEntityManagerFactory(app.bean(EntityManagerFactory.class));

    interceptor.preHandle(request);
    try {
      controller.run();
    } finally {
      interceptor.afterCompletion(request, null);
    }
  }

  @Bean
  DataSource dataSource(@Value("${database:H2}") Database database) throws Exception {
    // The builder loads the driver, which DriverManager does not for a second class loader.
    return DataSourceBuilder.create()
        .type(SimpleDriverDataSource.class)
        .url(database.create())
        .build();
  }

  @Bean
  LocalContainerEntityManagerFactoryBean entityManagerFactory(DataSource source) {
    var factory = new LocalContainerEntityManagerFactoryBean();
    factory.setDataSource(source);
    factory.setJpaVendorAdapter(new HibernateJpaVendorAdapter());
    factory.setManagedTypes(
        PersistenceManagedTypes.of(
            Shelf.class.getName(), Room.class.getName(), Poster.class.getName()));
    factory.setJpaPropertyMap(
        Map.of(
            "hibernate.hbm2ddl.auto",
            "create",
            "hibernate.cache.use_second_level_cache",
            "false",
            "hibernate.session_factory.statement_inspector",
            INSPECTOR));
    return factory;
  }

  @Bean
  JpaTransactionManager transactionManager(EntityManagerFactory factory) {
    return new JpaTransactionManager(factory);
  }
}
