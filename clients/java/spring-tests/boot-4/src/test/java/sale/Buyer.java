package sale;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.zaxxer.hikari.HikariDataSource;
import dev.leasehold.FencedValue;
import dev.leasehold.Leasehold;
import dev.leasehold.LockLostException;
import dev.leasehold.LossReason;
import dev.leasehold.spring.CurrentLock;
import dev.leasehold.spring.LeaseholdAutoConfiguration;
import dev.leasehold.spring.Locked;
import java.net.URI;
import java.util.List;
import java.util.Map;
import java.util.Scanner;
import java.util.concurrent.atomic.AtomicReference;
import java.util.function.Consumer;
import javax.sql.DataSource;
import org.aspectj.lang.annotation.Aspect;
import org.aspectj.lang.annotation.Before;
import org.springframework.beans.factory.BeanFactory;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.boot.WebApplicationType;
import org.springframework.boot.autoconfigure.ImportAutoConfiguration;
import org.springframework.boot.autoconfigure.aop.AopAutoConfiguration;
import org.springframework.boot.builder.SpringApplicationBuilder;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Import;
import org.springframework.core.annotation.Order;
import org.springframework.data.redis.connection.lettuce.LettuceConnectionFactory;
import org.springframework.data.redis.core.StringRedisTemplate;
import org.springframework.data.redis.core.script.RedisScript;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.lookup.AbstractRoutingDataSource;
import org.springframework.jdbc.support.JdbcTransactionManager;
import org.springframework.transaction.annotation.EnableTransactionManagement;
import org.springframework.transaction.annotation.Transactional;

/** The Spring buyer of the sale. suites/languages/sale/buyers.py describes its commands. */
@EnableTransactionManagement
@Import({Buyer.Shop.class, Buyer.BeforeTransaction.class})
@ImportAutoConfiguration({AopAutoConfiguration.class, LeaseholdAutoConfiguration.class})
public class Buyer {
  private static final Scanner COMMANDS = new Scanner(System.in, UTF_8);

  /** The store of the current command. */
  private static String store;

  public static void main(String[] args) {
    ConfigurableApplicationContext context =
        new SpringApplicationBuilder(Buyer.class)
            .web(WebApplicationType.NONE)
            .properties("spring.main.banner-mode=off", "logging.level.root=off", "leasehold.ttl=4s")
            .run();

    while (COMMANDS.hasNextLine()) {
      try {
        System.out.println(execute(context, List.of(COMMANDS.nextLine().split(" "))));
      } catch (LockLostException loss) {
        System.out.println(loss.reason() == LossReason.STALE ? "stale" : "lost");
      } catch (Exception e) {
        e.printStackTrace();
        System.out.println("failed");
      }
    }
  }

  private static String execute(BeanFactory beans, List<String> command) throws Exception {
    store = command.get(1);
    if (command.get(0).equals("guide")) {
      runGuide(beans);
      return "done";
    }

    Shop shop = beans.getBean(Shop.class);
    boolean isFenced = command.get(0).equals("fenced");
    String purchase = command.get(2);
    List<String> names = command.subList(3, command.size());

    if (!store.equals("redis")) {
      return isFenced ? shop.buyFenced(names, purchase) : shop.buyUnfenced(names, purchase);
    }

    AtomicReference<String> outcome = new AtomicReference<>();
    try {
      shop.buyInRedis(names, purchase, isFenced, outcome);
    } catch (LockLostException loss) {
      if (outcome.get() == null) {
        throw loss;
      }
    }
    return outcome.get();
  }

  private static void runGuide(BeanFactory beans) throws Exception {
    Guide guide =
        new Guide(
            beans.getBean(Leasehold.class),
            beans.getBean(DataSource.class),
            beans.getBean(StringRedisTemplate.class));

    if (store.equals("redis")) {
      guide.value();
    } else {
      guide.sql();
    }
  }

  private static void pause(String report) {
    System.out.println(report);
    COMMANDS.nextLine();
  }

  @Aspect
  @Order(2000)
  static class BeforeTransaction {
    @Before("within(sale..*) && @annotation(dev.leasehold.spring.Locked)")
    void reportLock() {
      pause("locked " + CurrentLock.hold().token());
    }
  }

  static class Shop {
    @Autowired DataSource databases;
    @Autowired StringRedisTemplate redis;

    @Locked(names = "#{#names}", fence = true)
    @Transactional
    public String buyFenced(List<String> names, String purchase) {
      return buy(purchase);
    }

    @Locked(names = "#{#names}")
    @Transactional
    public String buyUnfenced(List<String> names, String purchase) {
      return buy(purchase);
    }

    private String buy(String purchase) {
      JdbcTemplate sql = new JdbcTemplate(databases);
      int pieces = sql.queryForObject("select pieces from stock", Integer.class);
      pause("read");
      if (pieces == 0) {
        return "sold-out";
      }

      sql.update("update stock set pieces = ?", pieces - 1);
      sql.update("insert into ledger values (?)", purchase);
      return "sold";
    }

    @Locked(names = "#{#names}")
    public void buyInRedis(
        List<String> names, String purchase, boolean isFenced, AtomicReference<String> outcome) {
      FencedValue stock = CurrentLock.hold().fenceValue(this::eval, "stock", names.get(0));
      int pieces =
          Integer.parseInt(isFenced ? stock.get().orElseThrow() : redis.opsForValue().get("stock"));
      pause("read");
      if (pieces == 0) {
        outcome.set("sold-out");
        return;
      }

      Consumer<String> write = isFenced ? stock::set : redis.boundValueOps("stock")::set;
      write.accept(String.valueOf(pieces - 1));
      redis.opsForList().rightPush("ledger", purchase);
      outcome.set("sold");
    }

    private String eval(String script, List<String> keys, List<String> args) {
      return redis.execute(RedisScript.of(script, String.class), keys, args.toArray());
    }
  }

  @Bean
  DataSource databases() {
    AbstractRoutingDataSource router =
        new AbstractRoutingDataSource() {
          @Override
          protected Object determineCurrentLookupKey() {
            return store;
          }
        };

    DataSource postgres = pool("postgresql", "POSTGRES_URL");
    router.setDefaultTargetDataSource(postgres);
    router.setTargetDataSources(Map.of("mariadb", pool("mariadb", "MARIADB_URL")));
    return router;
  }

  private static DataSource pool(String driver, String variable) {
    URI url = URI.create(System.getenv(variable));

    HikariDataSource pool = new HikariDataSource();
    pool.setJdbcUrl(
        "jdbc:%s://%s:%d%s".formatted(driver, url.getHost(), url.getPort(), url.getPath()));
    pool.setUsername(url.getUserInfo());
    pool.setMaximumPoolSize(1);
    return pool;
  }

  @Bean
  JdbcTransactionManager transactionManager(DataSource databases) {
    return new JdbcTransactionManager(databases);
  }

  @Bean
  LettuceConnectionFactory redisConnections() {
    URI url = URI.create(System.getenv("REDIS_URL"));
    return new LettuceConnectionFactory(url.getHost(), url.getPort());
  }

  @Bean
  StringRedisTemplate redis(LettuceConnectionFactory connections) {
    return new StringRedisTemplate(connections);
  }
}
