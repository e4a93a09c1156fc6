package dev.leasehold.spring;

import static org.assertj.core.api.Assertions.assertThat;

import java.util.List;
import java.util.Map;
import java.util.stream.Stream;
import org.junit.jupiter.api.Test;
import org.springframework.boot.context.properties.bind.Bindable;
import org.springframework.boot.context.properties.bind.Binder;
import org.springframework.boot.context.properties.source.MapConfigurationPropertySource;

class JoinedTransactionsTest {
  @Test
  void eachMethodHasALoggerThatAPropertyCanName() {
    List<String> loggers =
        Stream.of("shop.Orders.pay_Now", "shop.Orders$Open.pay", "shop.Orders.결제", "shop.Orders.취소")
            .map(JoinedTransactions::loggerOf)
            .toList();
    MapConfigurationPropertySource properties = new MapConfigurationPropertySource();
    loggers.forEach(logger -> properties.put("logging.level." + logger, "error"));

    Map<String, String> levels =
        new Binder(properties)
            .bind("logging.level", Bindable.mapOf(String.class, String.class))
            .get();

    assertThat(levels.keySet()).containsExactlyInAnyOrderElementsOf(loggers);
  }
}
