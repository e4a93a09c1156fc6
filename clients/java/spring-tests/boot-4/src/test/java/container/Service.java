package container;

import dev.leasehold.spring.LeaseholdAutoConfiguration;
import dev.leasehold.spring.Locked;
import java.io.IOException;
import org.springframework.boot.WebApplicationType;
import org.springframework.boot.autoconfigure.ImportAutoConfiguration;
import org.springframework.boot.autoconfigure.aop.AopAutoConfiguration;
import org.springframework.boot.builder.SpringApplicationBuilder;
import org.springframework.context.annotation.Import;

/** The Spring program of the container tests. suites/languages/containers describes it. */
@Import(Service.Job.class)
@ImportAutoConfiguration({AopAutoConfiguration.class, LeaseholdAutoConfiguration.class})
public class Service {
  public static void main(String[] args) throws IOException {
    new SpringApplicationBuilder(Service.class)
        .web(WebApplicationType.NONE)
        .properties("spring.main.banner-mode=off", "logging.level.root=off")
        .run()
        .getBean(Job.class)
        .work(args[0]);
  }

  static class Job {
    @Locked(names = "#{#name}")
    public void work(String name) throws IOException {
      System.out.println("held");
      System.in.read();

      // As after -XX:+ExitOnOutOfMemoryError, no shutdown hook runs.
      Runtime.getRuntime().halt(1);
    }
  }
}
