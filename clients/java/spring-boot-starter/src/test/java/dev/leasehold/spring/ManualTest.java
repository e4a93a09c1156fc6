package dev.leasehold.spring;

import static org.assertj.core.api.Assertions.assertThat;

import dev.leasehold.Leasehold;
import dev.leasehold.shedlock.LeaseholdLockProvider;
import java.io.ByteArrayOutputStream;
import java.io.IOException;
import java.lang.reflect.Constructor;
import java.net.URL;
import java.net.URLClassLoader;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.time.Instant;
import java.util.List;
import java.util.regex.Pattern;
import java.util.stream.Collectors;
import java.util.stream.Stream;
import javax.tools.ToolProvider;
import net.javacrumbs.shedlock.core.LockConfiguration;
import net.javacrumbs.shedlock.core.LockProvider;
import net.javacrumbs.shedlock.core.SimpleLock;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.springframework.boot.builder.SpringApplicationBuilder;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.context.expression.BeanFactoryResolver;
import org.springframework.core.io.DefaultResourceLoader;
import org.springframework.expression.spel.standard.SpelExpressionParser;
import org.springframework.expression.spel.support.StandardEvaluationContext;
import org.springframework.integration.support.leader.LockRegistryLeaderInitiator;
import org.springframework.jdbc.core.JdbcTemplate;

class ManualTest {
  private static final Path DOCS = Path.of("../../../docs");

  /** The snippets after the quick start leave out their imports. */
  private static final String IMPORTS =
      Stream.of(
              "dev.leasehold",
              "dev.leasehold.migration",
              "dev.leasehold.shedlock",
              "java.time",
              "java.util",
              "java.util.concurrent",
              "java.util.stream",
              "net.javacrumbs.shedlock.core",
              "net.javacrumbs.shedlock.spring.annotation",
              "org.redisson.api",
              "org.springframework.beans.factory.annotation",
              "org.springframework.context.annotation",
              "org.springframework.core",
              "org.springframework.core.annotation",
              "org.springframework.http",
              "org.springframework.integration.support.leader",
              "org.springframework.integration.support.locks",
              "org.springframework.jdbc.core",
              "org.springframework.scheduling.annotation",
              "org.springframework.stereotype",
              "org.springframework.transaction.annotation",
              "org.springframework.web.bind.annotation",
              "reactor.core.publisher")
          .map(name -> "import " + name + ".*;\n")
          .collect(Collectors.joining());

  static List<String> snippets(String page, String language) throws IOException {
    return Pattern.compile("```" + language + "\n(.*?)```", Pattern.DOTALL)
        .matcher(Files.readString(DOCS.resolve(page)))
        .results()
        .map(match -> match.group(1))
        .toList();
  }

  private static String springCode() throws IOException {
    String refresh = codeOf("../clients/java/spring-boot-starter/session-refresh.md");
    return codeOf("clients/spring.md") + codeOf("clients/jpa.md") + refresh;
  }

  private static String codeOf(String page) throws IOException {
    StringBuilder code = new StringBuilder();

    for (String snippet : snippets(page, "java")) {
      boolean isMethod = snippet.startsWith("@Locked");
      code.append(isMethod ? inClass(snippet) : snippet);
    }
    return code.toString();
  }

  /** Gives a method the types that it assumes. This module has no JPA, so it is only compiled. */
  private static String inClass(String method) {
    return """
    class School%x {
      interface Student {}
      interface Place { void cancel(); }
      interface Course {
        List<Place> getPlaces();
        void addPlace(Student student);
        int getFreeSeats();
        void setFreeSeats(int seats);
      }
      interface Courses { Optional<Course> findById(long id); Course save(Course course); }

      Courses courses;
      %s
    }
    """
        .formatted(method.hashCode(), method);
  }

  @Test
  void theSnippetsCompile(@TempDir Path directory) throws IOException {
    String code = springCode() + codeOf("guides/migrating.md");

    compile(code, directory);

    assertThat(code).contains("@Locked", "LeaseholdLockProvider", "RedissonMigrationLock");
  }

  @Test
  void theSnippetsRunAsOneApplication(@TempDir Path directory) throws Exception {
    compile(springCode(), directory);
    URL[] classPath = {directory.toUri().toURL()};

    try (URLClassLoader loader = new URLClassLoader(classPath, getClass().getClassLoader());
        ConfigurableApplicationContext app = start(loader)) {
      checkPayments(app);
      checkOtherBeans(app);
    }
  }

  @Test
  void theProviderWithBothLocksExcludesOldAndNewInstances(@TempDir Path directory)
      throws Exception {
    compile(springCode() + codeOf("guides/migrating.md"), directory);
    URL[] classPath = {directory.toUri().toURL()};
    LockConfiguration job =
        new LockConfiguration(Instant.now(), "job", Duration.ofMinutes(10), Duration.ZERO);

    try (URLClassLoader loader = new URLClassLoader(classPath, getClass().getClassLoader());
        Leasehold oldStore = Leasehold.connect("memory:before");
        Leasehold newStore = Leasehold.connect("memory:after")) {
      LockProvider old = new LeaseholdLockProvider(oldStore);
      LockProvider next = new LeaseholdLockProvider(newStore);
      Constructor<?> constructor = loader.loadClass("shop.BothLocks").getDeclaredConstructors()[0];
      constructor.setAccessible(true);
      LockProvider both = (LockProvider) constructor.newInstance(old, next);

      for (LockProvider other : List.of(old, next)) {
        SimpleLock theirs = other.lock(job).orElseThrow();
        assertThat(both.lock(job)).isEmpty();
        theirs.unlock();

        SimpleLock ours = both.lock(job).orElseThrow();
        assertThat(other.lock(job)).isEmpty();
        ours.unlock();
      }
    }
  }

  /** Uses the page's properties, but H2 and {@code memory:} in place of its servers. */
  private static ConfigurableApplicationContext start(ClassLoader loader) throws Exception {
    Stream<String> properties =
        String.join("", snippets("clients/spring.md", "properties"))
            .lines()
            .filter(line ->
                !line.startsWith("spring.datasource.") && !line.startsWith("leasehold.url="));
    Stream<String> overrides = Stream.of("leasehold.url=memory:manual");

    return new SpringApplicationBuilder(
            new DefaultResourceLoader(loader), loader.loadClass("shop.Shop"))
        .run(
            Stream.concat(properties, overrides)
                .map(property -> "--" + property)
                .toArray(String[]::new));
  }

  private static void checkPayments(ConfigurableApplicationContext app) throws IOException {
    JdbcTemplate database = app.getBean(JdbcTemplate.class);
    snippets("clients/spring.md", "sql").forEach(database::execute);
    database.update("insert into account values (8, 0)");

    assertThat(call(app, "@checkout.submit(7, 1, 30)")).isEqualTo("paid");
    assertThat(call(app, "@checkout.submit(7, 1, 30)")).as("a repeated request").isEqualTo("paid");
    call(app, "@transfers.transfer(7, 8, 5)");

    database.update("update leasehold_fence set token = ?", Long.MAX_VALUE); // a newer holder
    assertThat(call(app, "@checkout.submit(7, 2, 30)")).isEqualTo("rolled back, try again");

    assertThat(database.queryForList("select balance from account order by id", Long.class))
        .containsExactly(65L, 5L);
  }

  private static void checkOtherBeans(ConfigurableApplicationContext app) throws Exception {
    call(app, "@imports.load({'a.csv'})");
    call(app, "@stock.reserve({1L, 2L})");
    call(app, "@shipments.shipAll({1L, 2L})");
    call(app, "@reports.send()");
    call(app, "@jobs.sendInvoices()");

    assertThat(call(app, "@exports.export(1).join()")).asString().startsWith("exported");
    assertThat(call(app, "@invoices.send(1).block()")).asString().startsWith("sent");
    Apps.await(() -> app.getBean(LockRegistryLeaderInitiator.class).getContext().isLeader());
  }

  /** Calls a bean through SpEL, since its class does not exist when this test is compiled. */
  private static Object call(ConfigurableApplicationContext app, String expression) {
    StandardEvaluationContext context = new StandardEvaluationContext();
    context.setBeanResolver(new BeanFactoryResolver(app));
    return new SpelExpressionParser().parseExpression(expression).getValue(context);
  }

  private static void compile(String code, Path directory) throws IOException {
    Path source = directory.resolve("Shop.java");
    Files.writeString(source, code.replaceFirst("package shop;\n", "$0" + IMPORTS));
    ByteArrayOutputStream errors = new ByteArrayOutputStream();

    int status =
        ToolProvider.getSystemJavaCompiler()
            .run(
                null,
                errors,
                errors,
                "-proc:none",
                "-parameters",
                "-d",
                directory.toString(),
                "-cp",
                System.getProperty("java.class.path"),
                source.toString());

    assertThat(status).as(errors.toString()).isZero();
  }
}
