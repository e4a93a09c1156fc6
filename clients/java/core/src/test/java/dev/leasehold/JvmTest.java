package dev.leasehold;

import static java.util.concurrent.TimeUnit.SECONDS;
import static org.assertj.core.api.Assertions.assertThat;

import com.sun.jdi.Bootstrap;
import com.sun.jdi.VirtualMachine;
import com.sun.jdi.connect.AttachingConnector;
import dev.leasehold.testkit.RedisServer;
import java.io.InputStream;
import java.lang.ref.WeakReference;
import java.net.URL;
import java.net.URLClassLoader;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.Semaphore;
import java.util.concurrent.locks.Lock;
import org.junit.jupiter.api.Order;
import org.junit.jupiter.api.Test;

/** A JVM without threads or memory, at a breakpoint, or with an application that is unloaded. */
@Order(2)
class JvmTest extends Fixture {
  private static final long TTL_SECONDS = 6;

  private ProcessBuilder scenario(Class<?> main, String... options) throws Exception {
    ProcessBuilder command = Child.java(options);
    command.command().addAll(List.of(main.getName(), RedisServer.shared().url(), name));
    return command;
  }

  static class WithoutThreads {
    public static void main(String[] args) throws Exception {
      Leasehold locks = Leasehold.connect(args[0]);
      Hold job = locks.acquire(args[1]);
      Hold brief = locks.acquire(args[1] + "brief");
      CompletableFuture<LockLostException> loss = new CompletableFuture<>();
      brief.onLost(loss::complete);
      CountDownLatch over = new CountDownLatch(1);
      try {
        while (true) {
          Threads.daemon("test", () -> new Semaphore(0).acquireUninterruptibly()).start();
        }
      } catch (OutOfMemoryError limit) {
        brief.extend(Duration.ofSeconds(TTL_SECONDS));
      }
      System.out.println("notified " + loss.get().reason());
      job.releaseAsync().get();
      locks
          .withLockAsync(args[1], LockOptions.defaults(), CompletableFuture::completedFuture)
          .get();
      System.out.println("released");
      over.await();
    }
  }

  @Test
  void locksWorkWhileNoThreadCanStart() throws Exception {
    // The stacks use up the address space. A limit on processes would not bind root.
    ProcessBuilder command = scenario(WithoutThreads.class, "-Xmx32m", "-Xss512m", "-Xlog:disable");
    command.command().addAll(0, List.of("sh", "-c", "ulimit -v 16000000 && exec \"$@\"", "sh"));
    Child jvm = start(command);

    assertThat(jvm.expect("notified")).endsWith("LEASE_ENDED");
    jvm.expect("released");

    assertThat(client().getLock(name).tryLock(LIMIT, SECONDS)).isTrue();
  }

  static class WithoutMemory {
    private static Object[] ballast;

    public static void main(String[] args) throws Exception {
      Leasehold locks = Leasehold.connect(args[0]);
      CompletableFuture<LockLostException> loss = new CompletableFuture<>();
      LeaseLock lock =
          locks.getLock(
              args[1],
              LockOptions.defaults().ttl(Duration.ofSeconds(TTL_SECONDS)).onLost(loss::complete));
      lock.lock();
      Hold hold = lock.currentHold().orElseThrow();
      System.out.println("held " + hold.isHeld() + System.in.available());
      InputStream input = System.in;
      input.read();
      do {
        fillHeap();
      } while (hold.isHeld());
      input.read();
      ballast = null;
      System.out.println("notified " + loss.get().getMessage());
      System.out.println("locks again " + locks.getLock(args[1] + "next").tryLock(60, SECONDS));
    }

    private static void fillHeap() {
      for (int size = 1 << 16; size > 0; ) {
        try {
          Object[] more = new Object[size];
          more[0] = ballast;
          ballast = more;
        } catch (OutOfMemoryError full) {
          size /= 4;
        }
      }
    }
  }

  @Test
  void aFullHeapStopsRenewalsAndIsReportedLater() throws Exception {
    Child jvm = start(scenario(WithoutMemory.class, "-Xmx12m"));
    jvm.expect("held");

    jvm.sendLine();

    assertThat(client().getLock(name).tryLock(LIMIT, SECONDS)).isTrue();
    jvm.sendLine();
    assertThat(jvm.expect("notified")).contains("was lost");
    jvm.expect("locks again true");
  }

  static class AtABreakpoint {
    public static void main(String[] args) throws Exception {
      LockOptions options =
          LockOptions.defaults()
              .ttl(Duration.ofSeconds(TTL_SECONDS))
              .silence(Duration.ofMillis(100));
      Hold hold = Leasehold.connect(args[0]).acquire(args[1], options);
      SECONDS.sleep(TTL_SECONDS + 1);
      hold.check();
      System.out.println("kept while running");
      System.in.read();
      System.out.println("held " + hold.isHeld());
    }
  }

  @Test
  void silenceFreesTheLockOfASuspendedJvm() throws Exception {
    String agent = "-agentlib:jdwp=transport=dt_socket,server=y,suspend=n,address=127.0.0.1:0";
    Child jvm = start(scenario(AtABreakpoint.class, agent));
    AttachingConnector connector =
        Bootstrap.virtualMachineManager().attachingConnectors().stream()
            .filter(candidate -> candidate.name().endsWith("SocketAttach"))
            .findAny()
            .orElseThrow();
    var address = connector.defaultArguments();
    address.get("hostname").setValue("127.0.0.1");
    address.get("port").setValue(jvm.expect("Listening").replaceAll(".* ", ""));
    jvm.expect("kept while running");
    VirtualMachine debugged = connector.attach(address);

    debugged.suspend();

    assertThat(client().getLock(name).tryLock(LIMIT, SECONDS)).isTrue();
    debugged.dispose();
    jvm.sendLine();
    jvm.expect("held false");
  }

  static class Unloading {
    public static void main(String[] args) throws Exception {
      WeakReference<ClassLoader> loader = deploy(args);
      awaitThreads();
      while (loader.get() != null) {
        System.gc();
        Thread.sleep(500);
      }
      System.out.println("unloaded");
    }

    private static void awaitThreads() throws InterruptedException {
      for (Thread thread : Thread.getAllStackTraces().keySet()) {
        if (thread.getName().startsWith("leasehold-")) {
          thread.join(30_000);
          if (thread.isAlive()) {
            throw new AssertionError(thread + " outlives its client");
          }
        }
      }
    }

    private static WeakReference<ClassLoader> deploy(String[] args) throws Exception {
      URL[] classes = {Leasehold.class.getProtectionDomain().getCodeSource().getLocation()};
      try (var loader = new URLClassLoader(classes, ClassLoader.getPlatformClassLoader())) {
        Thread.currentThread().setContextClassLoader(loader);
        Class<?> type = loader.loadClass(Leasehold.class.getName());
        try (var locks =
            (AutoCloseable) type.getMethod("connect", String.class).invoke(null, args[0])) {
          Lock lock = (Lock) type.getMethod("getLock", String.class).invoke(locks, args[1]);
          lock.lock();
          lock.lock();
          type.getMethod("ping", Duration.class).invoke(locks, Duration.ofMinutes(1));
          type.getMethod("acquireAsync", String.class).invoke(locks, args[1]);
        }
        Thread.currentThread().setContextClassLoader(null);
        return new WeakReference<>(loader);
      }
    }
  }

  @Test
  void aClosedClientDoesNotPinItsClassLoader() throws Exception {
    start(scenario(Unloading.class)).expect("unloaded");
  }
}
