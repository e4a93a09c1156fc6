package shop;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatCode;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import dev.leasehold.spring.Locked;
import jakarta.annotation.security.RolesAllowed;
import java.util.List;
import java.util.UUID;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.Consumer;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.context.annotation.Bean;
import org.springframework.jdbc.datasource.DataSourceTransactionManager;
import org.springframework.jdbc.datasource.DriverManagerDataSource;
import org.springframework.security.access.AccessDeniedException;
import org.springframework.security.access.annotation.Secured;
import org.springframework.security.access.prepost.PostAuthorize;
import org.springframework.security.access.prepost.PreAuthorize;
import org.springframework.security.authentication.TestingAuthenticationToken;
import org.springframework.security.config.annotation.method.configuration.EnableGlobalMethodSecurity;
import org.springframework.security.config.annotation.method.configuration.EnableMethodSecurity;
import org.springframework.security.core.context.SecurityContextHolder;
import org.springframework.transaction.TransactionExecutionListener;
import org.springframework.transaction.annotation.EnableTransactionManagement;
import org.springframework.transaction.annotation.Transactional;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/** The lock between Spring Security and the transaction. */
class AdvisorOrderTest {
  @EnableMethodSecurity(securedEnabled = true, jsr250Enabled = true)
  @EnableTransactionManagement
  static class DefaultOrder {}

  @EnableMethodSecurity(securedEnabled = true, jsr250Enabled = true)
  @EnableTransactionManagement(order = 0)
  static class TransactionFirst {}

  @EnableMethodSecurity(securedEnabled = true, jsr250Enabled = true, offset = 5000)
  @EnableTransactionManagement
  static class SecurityLate {}

  @SuppressWarnings("deprecation")
  @EnableGlobalMethodSecurity(prePostEnabled = true, securedEnabled = true, jsr250Enabled = true)
  @EnableTransactionManagement(order = 0)
  static class LegacySecurity {}

  static class Database {
    @Bean
    DataSourceTransactionManager transactionManager() {
      var manager = new DataSourceTransactionManager(new DriverManagerDataSource("jdbc:h2:mem:"));
      // The starter must cope with an immutable list.
      manager.setTransactionExecutionListeners(List.of(new TransactionExecutionListener() {}));
      return manager;
    }
  }

  @Transactional
  static class Payroll {
    @PreAuthorize("hasRole('ADMIN')")
    @Locked(name = "#{#name}", minHold = "10m")
    public void preAuthorized(String name) {}

    @Secured("ROLE_ADMIN")
    @Locked(name = "#{#name}", minHold = "10m")
    public void secured(String name) {}

    @RolesAllowed("ADMIN")
    @Locked(name = "#{#name}", minHold = "10m")
    public void rolesAllowed(String name) {}

    @PreAuthorize("hasRole('ADMIN')")
    public void withoutLock() {}

    @PreAuthorize(
        "T(org.springframework.transaction.support.TransactionSynchronizationManager).isActualTransactionActive()")
    public void authorizedInTransaction() {}

    @PostAuthorize("hasRole('ADMIN')")
    @Locked("payroll")
    public void postAuthorized(AtomicInteger outcome) {
      TransactionSynchronizationManager.registerSynchronization(
          new TransactionSynchronization() {
            @Override
            public void afterCompletion(int status) {
              outcome.set(status);
            }
          });
    }
  }

  static class CircularPayroll extends Payroll {
    @Autowired CircularPayroll self;
  }

  @ParameterizedTest
  @ValueSource(
      classes = {
        DefaultOrder.class,
        TransactionFirst.class,
        SecurityLate.class,
        LegacySecurity.class
      })
  void deniedCallerTakesNoLock(Class<?> order) {
    try (App app = App.start(List.of(order, Database.class, Payroll.class))) {
      assertOnlyAdminLocks(app.bean(Payroll.class));
    }
  }

  @Test
  void deniedCallerOfCircularBeanTakesNoLock() {
    try (App app =
        App.start(
            List.of(SecurityLate.class, Database.class, CircularPayroll.class),
            "spring.main.allow-circular-references=true")) {
      assertOnlyAdminLocks(app.bean(Payroll.class));
    }
  }

  @ParameterizedTest
  @ValueSource(classes = {TransactionFirst.class, LegacySecurity.class})
  void otherChecksStayInsideTheTransaction(Class<?> order) {
    try (App app = App.start(List.of(order, Database.class, Payroll.class))) {
      Payroll payroll = app.bean(Payroll.class);
      AtomicInteger outcome = new AtomicInteger(-1);
      logIn("ROLE_GUEST");

      assertThatCode(payroll::authorizedInTransaction).doesNotThrowAnyException();
      assertThatThrownBy(() -> payroll.postAuthorized(outcome))
          .isInstanceOf(AccessDeniedException.class);
      assertThat(outcome).hasValue(TransactionSynchronization.STATUS_ROLLED_BACK);
    }
  }

  private static void assertOnlyAdminLocks(Payroll payroll) {
    List<Consumer<String>> methods =
        List.of(payroll::preAuthorized, payroll::secured, payroll::rolesAllowed);

    for (Consumer<String> method : methods) {
      String name = UUID.randomUUID().toString();

      logIn("ROLE_GUEST");
      assertThatThrownBy(() -> method.accept(name)).isInstanceOf(AccessDeniedException.class);
      assertThatThrownBy(payroll::withoutLock).isInstanceOf(AccessDeniedException.class);
      assertThat(App.isHeld(name)).isFalse();

      logIn("ROLE_ADMIN");
      method.accept(name);
      assertThat(App.isHeld(name)).isTrue();
    }
  }

  private static void logIn(String role) {
    SecurityContextHolder.getContext()
        .setAuthentication(new TestingAuthenticationToken("user", "", role));
  }
}
