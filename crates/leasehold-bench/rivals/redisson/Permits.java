// Takes and gives back permits of Redisson with 16 threads. Prints the grants per second and the p99 of
// the waits in milliseconds.
import java.util.Arrays;
import java.util.concurrent.atomic.AtomicLong;
import org.redisson.Redisson;
import org.redisson.config.Config;

class Permits {
    interface Turn {
        void take(int number) throws Exception;
    }

    public static void main(String[] arguments) throws Exception {
        var config = new Config();
        config.useSingleServer().setAddress(arguments[0]);
        var client = Redisson.create(config);
        var semaphore = client.getSemaphore("semaphore");
        semaphore.trySetPermits(5);
        var leased = client.getPermitExpirableSemaphore("leased");
        leased.trySetPermits(5);
        var both = client.getReadWriteLock("read-write");
        Turn turn = switch (arguments[1]) {
            case "semaphore" -> number -> {
                semaphore.acquire();
                semaphore.release();
            };
            case "leased" -> number -> leased.release(leased.acquire(30, java.util.concurrent.TimeUnit.SECONDS));
            default -> number -> {
                var lock = number % 10 == 0 ? both.writeLock() : both.readLock();
                lock.lock();
                lock.unlock();
            };
        };
        // The first run warms up the JVM. The caller reads only the last line of the output.
        run(turn, 2);
        run(turn, Double.parseDouble(arguments[2]));
        System.exit(0);
    }

    static void run(Turn turn, double seconds) throws Exception {
        var end = System.nanoTime() + (long) (seconds * 1e9);
        var waits = new long[4_000_000];
        var grants = new AtomicLong();
        var threads = new Thread[16];
        for (var index = 0; index < threads.length; index++) {
            var first = index;
            threads[index] = new Thread(() -> {
                for (var number = first; System.nanoTime() < end; number++) {
                    var begun = System.nanoTime();
                    try {
                        turn.take(number);
                    } catch (Exception error) {
                        throw new RuntimeException(error);
                    }
                    waits[(int) grants.getAndIncrement()] = System.nanoTime() - begun;
                }
            });
            threads[index].start();
        }
        for (var thread : threads) {
            thread.join();
        }
        var count = (int) grants.get();
        Arrays.sort(waits, 0, count);
        System.out.printf("%.0f %.1f%n", count / seconds, waits[count * 99 / 100] / 1e6);
    }
}
