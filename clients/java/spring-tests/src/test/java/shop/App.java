package shop;

import ch.qos.logback.classic.Level;
import ch.qos.logback.classic.Logger;
import ch.qos.logback.classic.spi.ILoggingEvent;
import ch.qos.logback.core.read.ListAppender;
import dev.leasehold.Hold;
import dev.leasehold.Leasehold;
import dev.leasehold.spring.LeaseholdAutoConfiguration;
import java.time.Duration;
import java.util.List;
import java.util.Optional;
import java.util.stream.Stream;
import org.slf4j.LoggerFactory;
import org.springframework.boot.autoconfigure.ImportAutoConfiguration;
import org.springframework.boot.autoconfigure.aop.AopAutoConfiguration;
import org.springframework.boot.builder.SpringApplicationBuilder;
import org.springframework.context.ConfigurableApplicationContext;

/** A running application, and the warnings that the starter has logged for it. */
public record App(ConfigurableApplicationContext context, ListAppender<ILoggingEvent> log)
    implements AutoCloseable {
  /** Another client of the applications' default store. */
  public static final Leasehold OTHER_HOST = Leasehold.connect("memory:");

  @ImportAutoConfiguration({AopAutoConfiguration.class, LeaseholdAutoConfiguration.class})
  static class Starter {}

  static App start(Class<?> bean, String... properties) {
    return start(List.of(bean), properties);
  }

  public static App start(List<Class<?>> beans, String... properties) {
    ListAppender<ILoggingEvent> log = new ListAppender<>();

    ConfigurableApplicationContext context =
        new SpringApplicationBuilder(Starter.class)
            .sources(beans.toArray(Class<?>[]::new))
            .properties(
                "spring.main.web-application-type=none",
                "spring.main.banner-mode=off",
                "logging.level.root=off",
                "leasehold.url=memory:")
            .initializers(unused -> captureWarnings(log))
            .run(Stream.of(properties).map(property -> "--" + property).toArray(String[]::new));
    return new App(context, log);
  }

  private static void captureWarnings(ListAppender<ILoggingEvent> log) {
    Logger logger = (Logger) LoggerFactory.getLogger("dev.leasehold.spring");
    logger.setLevel(Level.WARN);
    logger.setAdditive(false);
    logger.addAppender(log);
    log.start();
  }

  static boolean isHeld(String name) {
    return isHeld(OTHER_HOST, name);
  }

  static boolean isHeld(Leasehold store, String name) {
    store.ping(Duration.ofMinutes(1));

    Optional<Hold> hold = store.tryAcquire(name);
    hold.ifPresent(Hold::close);
    return hold.isEmpty();
  }

  public <T> T bean(Class<T> type) {
    return context.getBean(type);
  }

  /** Leaves out the warning that a slow machine causes. */
  List<String> warnings() {
    return log.list.stream()
        .map(ILoggingEvent::getFormattedMessage)
        .filter(message -> !message.startsWith("locks are not available yet"))
        .toList();
  }

  @Override
  public void close() {
    context.close();
  }
}
