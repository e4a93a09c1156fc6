package dev.leasehold.bench;

import static java.nio.charset.StandardCharsets.UTF_8;

import dev.leasehold.testkit.RedisServer;
import java.io.IOException;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Locale;

/**
 * Measures lock-and-unlock cycles per second of Leasehold and Redisson on one Redis server. The two
 * alternate in each round, so that other load on the machine affects both. Exits with 1 if a ratio
 * on loopback is below its target.
 */
public final class Benchmark {
  private static final int ROUNDS = Integer.getInteger("rounds", 5);
  private static final int ROUND_MILLIS = Integer.getInteger("millis", 600);
  private static final int WARM_UP_MILLIS = Integer.getInteger("warmup", 4000);
  private static final Duration DELAY = Duration.ofNanos(500_000);
  private static final List<String> CONTENDERS = List.of("leasehold", "redisson");
  private static final List<Workload> WORKLOADS =
      List.of(
          new Workload("16 threads, own locks", 1, 16, false, 1.8),
          new Workload("64 threads, own locks", 1, 64, false, 2.5),
          new Workload("16 threads, one lock", 1, 16, true, 3.0),
          new Workload("1 thread", 1, 1, false, 0.9),
          new Workload("4 JVMs, one lock", 4, 1, true, 1.3));

  private record Workload(String name, int jvms, int threads, boolean shared, double target) {}

  private final List<Process> workers = new ArrayList<>();

  private Benchmark() {}

  /**
   * Prints a Markdown table.
   *
   * @param args unused
   * @throws Exception if Redis or a worker fails
   */
  public static void main(String[] args) throws Exception {
    Benchmark benchmark = new Benchmark();
    boolean met;
    try (RedisServer redis = RedisServer.start();
        DelayProxy proxy = new DelayProxy(redis.port(), DELAY)) {
      met = benchmark.run(redis.port(), proxy.port());
    } finally {
      benchmark.workers.forEach(Process::destroy);
    }

    System.exit(met ? 0 : 1);
  }

  private boolean run(int directPort, int delayedPort) throws IOException {
    String java = Path.of(System.getProperty("java.home"), "bin", "java").toString();
    String classPath = System.getProperty("java.class.path");
    for (int i = 0; i < 4; i++) {
      ProcessBuilder worker = new ProcessBuilder(java, "-cp", classPath, Worker.class.getName());
      workers.add(worker.redirectError(ProcessBuilder.Redirect.INHERIT).start());
    }

    for (String contender : CONTENDERS) {
      measure(contender, directPort, new Workload("", 4, 16, false, 0), 3 * WARM_UP_MILLIS);
    }

    System.out.println("| workload | Leasehold | Redisson | ratio | range | target |");
    System.out.println("|---|--:|--:|--:|--:|--:|");

    boolean met = true;
    for (Workload workload : WORKLOADS) {
      Result result = compare(workload, directPort, WARM_UP_MILLIS / 2);
      boolean missed = result.ratio < workload.target;
      result.print(workload.name, workload.target + (missed ? " (missed)" : ""));
      met &= !missed;
    }

    for (Workload workload : WORKLOADS) {
      compare(workload, delayedPort, WARM_UP_MILLIS / 8).print(workload.name + ", +0.5 ms", "");
    }
    return met;
  }

  private Result compare(Workload workload, int port, int warmUpMillis) throws IOException {
    for (String contender : CONTENDERS) {
      measure(contender, port, workload, warmUpMillis);
    }

    double[][] rates = new double[2][ROUNDS];
    double[] ratios = new double[ROUNDS];
    for (int round = 0; round < ROUNDS; round++) {
      for (int turn = 0; turn < 2; turn++) {
        int contender = (round + turn) % 2;
        rates[contender][round] = measure(CONTENDERS.get(contender), port, workload, ROUND_MILLIS);
      }
      ratios[round] = rates[0][round] / rates[1][round];
    }

    Arrays.sort(ratios);
    return new Result(
        median(rates[0]), median(rates[1]), median(ratios), ratios[0], ratios[ROUNDS - 1]);
  }

  private double measure(String contender, int port, Workload workload, int millis)
      throws IOException {
    String command =
        "%s redis://127.0.0.1:%s %s %s %s\n"
            .formatted(contender, port, workload.threads, workload.shared, millis);

    List<Process> active = workers.subList(0, workload.jvms);
    for (Process worker : active) {
      worker.outputWriter(UTF_8).append(command).flush();
    }

    double rate = 0;
    for (Process worker : active) {
      String response = worker.inputReader(UTF_8).readLine();
      if (response == null) {
        throw new IOException("a worker has exited");
      }
      rate += Double.parseDouble(response);
    }
    return rate;
  }

  private static double median(double[] values) {
    return Arrays.stream(values).sorted().toArray()[values.length / 2];
  }

  private record Result(double ours, double theirs, double ratio, double lowest, double highest) {
    void print(String name, String target) {
      System.out.printf(
          Locale.ROOT,
          "| %s | %,.0f | %,.0f | %.2f | %.2f to %.2f | %s |%n",
          name,
          ours,
          theirs,
          ratio,
          lowest,
          highest,
          target);
    }
  }
}
