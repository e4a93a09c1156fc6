import static java.util.concurrent.TimeUnit.SECONDS;

import dev.leasehold.LeaseLock;
import dev.leasehold.Leasehold;
import dev.leasehold.LockOptions;

/**
 * The classic Redisson program on Leasehold: {@code MyLock URL LEASE_SECONDS WORK_SECONDS}.
 *
 * <p>With a lease of 30 and 40 seconds of work, the lock expires and the work is interrupted. With
 * a lease of -1, the lock is renewed until the work is done.
 */
public class MyLock {
  public static void main(String[] args) throws InterruptedException {
    long lease = Long.parseLong(args[1]);
    long work = Long.parseLong(args[2]);

    try (Leasehold locks = Leasehold.connect(args[0])) {
      LeaseLock lock = locks.getLock("myLock", LockOptions.defaults().interruptOnLoss());
      if (!lock.tryLock(10, lease, SECONDS)) {
        System.out.println("busy");
        return;
      }
      try {
        System.out.println("locked with token " + lock.getToken());
        SECONDS.sleep(work);
        System.out.println("done");
      } catch (InterruptedException e) {
        System.out.println("interrupted");
      } finally {
        lock.unlock();
      }
    } catch (IllegalMonitorStateException e) {
      System.out.println(e.getMessage());
    }
  }
}
