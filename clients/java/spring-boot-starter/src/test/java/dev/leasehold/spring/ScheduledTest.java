package dev.leasehold.spring;

import static org.assertj.core.api.Assertions.assertThat;

import dev.leasehold.Leasehold;
import dev.leasehold.LockListener;
import dev.leasehold.shedlock.LeaseholdLockProvider;
import java.io.BufferedReader;
import java.io.IOException;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.Semaphore;
import java.util.concurrent.atomic.AtomicInteger;
import net.javacrumbs.shedlock.core.LockAssert;
import net.javacrumbs.shedlock.core.LockProvider;
import net.javacrumbs.shedlock.spring.annotation.EnableSchedulerLock;
import net.javacrumbs.shedlock.spring.annotation.SchedulerLock;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.ImportAutoConfiguration;
import org.springframework.boot.autoconfigure.context.LifecycleAutoConfiguration;
import org.springframework.boot.autoconfigure.task.TaskSchedulingAutoConfiguration;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.scheduling.annotation.EnableScheduling;
import org.springframework.scheduling.annotation.Scheduled;

class ScheduledTest {
  private static final AtomicInteger RUNS = new AtomicInteger();

  @TempDir Path directory;

  @EnableScheduling
  static class LockedJob {
    @Scheduled(fixedRate = 50)
    @Locked(name = "report", minHold = "1h")
    void run() {
      CurrentLock.assertHeld();
      RUNS.incrementAndGet();
    }
  }

  @EnableScheduling
  @EnableSchedulerLock(defaultLockAtMostFor = "2h")
  static class ShedLockJob {
    @Bean
    static LockProvider lockProvider(Leasehold locks) {
      return new LeaseholdLockProvider(locks);
    }

    @Scheduled(fixedRate = 50)
    @SchedulerLock(name = "report", lockAtLeastFor = "1h")
    public void run() {
      LockAssert.assertLocked();
      RUNS.incrementAndGet();
    }
  }

  @ParameterizedTest
  @ValueSource(classes = {LockedJob.class, ShedLockJob.class})
  void aShortJobRunsOnOneOfThreeHosts(Class<?> job) throws Exception {
    RUNS.set(0);
    List<ConfigurableApplicationContext> hosts = new ArrayList<>();
    try {
      for (int i = 0; i < 3; i++) {
        hosts.add(Apps.minimal(job, "leasehold.url=" + url()));
        awaitSkippedRuns(hosts.get(i).getBean(Leasehold.class));
      }

      assertThat(RUNS).hasValue(1);
    } finally {
      hosts.forEach(ConfigurableApplicationContext::close);
    }
  }

  private static void awaitSkippedRuns(Leasehold locks) throws InterruptedException {
    CountDownLatch skipped = new CountDownLatch(2);
    locks.addListener(
        new LockListener() {
          @Override
          public void onFailed(String name, Failure failure, Duration waited) {
            if (failure == Failure.HELD) {
              skipped.countDown();
            }
          }
        });
    skipped.await();
  }

  /** A job that outlasts Spring's graceful shutdown. Each line of input lets it take a step. */
  @EnableScheduling
  @ImportAutoConfiguration({
    LifecycleAutoConfiguration.class,
    TaskSchedulingAutoConfiguration.class
  })
  static class SlowJob {
    private static final Semaphore MAY_EXIT = new Semaphore(0);

    public static void main(String[] args) {
      Apps.minimal(SlowJob.class, args[0], "spring.lifecycle.timeout-per-shutdown-phase=100ms");
      SpringApplication.getShutdownHandlers()
          .add(() -> {
            System.out.println("context closed");
            MAY_EXIT.acquireUninterruptibly();
          });
      System.out.println("started");
    }

    @Scheduled(initialDelay = 0)
    @Locked(name = "slow", minHold = "0", timeout = "1h", ttl = "1h")
    void run() throws IOException {
      System.out.println("working");
      System.in.read();
      System.out.println("held: " + CurrentLock.hold().isHeld());
      System.in.read();
      MAY_EXIT.release();
      new Semaphore(0).acquireUninterruptibly();
    }
  }

  @Test
  void afterSigtermAJobKeepsItsLockUntilTheJvmExits() throws Exception {
    String java = Path.of(System.getProperty("java.home"), "bin", "java").toString();
    Process host =
        new ProcessBuilder(
                java,
                "-XX:TieredStopAtLevel=1",
                "-XX:+UseSerialGC",
                "-cp",
                System.getProperty("java.class.path"),
                SlowJob.class.getName(),
                "leasehold.url=" + url())
            .redirectError(directory.resolve("stderr").toFile())
            .start();
    try (Leasehold other = Leasehold.connect(url())) {
      BufferedReader output = host.inputReader();
      assertThat(List.of(output.readLine(), output.readLine()))
          .containsExactlyInAnyOrder("started", "working");

      host.toHandle().destroy();

      assertThat(output.readLine()).isEqualTo("context closed");
      host.outputWriter().append('\n').flush();
      assertThat(output.readLine()).isEqualTo("held: true");
      assertThat(other.tryAcquire("slow")).isEmpty();
      host.outputWriter().append('\n').flush();
      host.waitFor();
      // With a TTL of an hour, only a release can end this wait.
      other.acquire("slow").release();
    } finally {
      host.destroyForcibly();
    }
  }

  private String url() {
    return "sqlite:" + directory.resolve("locks.db");
  }
}
