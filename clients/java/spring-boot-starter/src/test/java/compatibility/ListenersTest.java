package compatibility;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import dev.leasehold.Hold;
import dev.leasehold.LockAttempt;
import dev.leasehold.LockListener;
import dev.leasehold.LockLostException;
import dev.leasehold.LossReason;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.LinkedBlockingQueue;
import org.junit.jupiter.api.Test;

/** The events that a listener receives. */
class ListenersTest extends Fixture {
  @Test
  void aListenerSeesEachEvent() throws Exception {
    BlockingQueue<String> events = new LinkedBlockingQueue<>();
    LockListener listener =
        new LockListener() {
          @Override
          public void onAttempt(String name) {
            events.add("attempt");
          }

          @Override
          public void onAcquired(String name, Duration waited) {
            events.add("acquired");
          }

          @Override
          public void onFailed(String name, Failure failure, Duration waited) {
            events.add(failure.name());
          }

          @Override
          public void onReleased(String name, Duration held) {
            events.add("released");
          }

          @Override
          public void onLost(String name, LossReason reason, Duration held) {
            events.add(reason.name());
          }
        };
    locks.addListener(listener);

    locks.acquire("a").release();
    Hold hold = locks.acquire("a");
    locks.tryAcquire("a");
    assertThat(locks.getLock("a").forceUnlock()).isTrue();

    for (String event :
        "attempt acquired released attempt acquired attempt HELD REVOKED".split(" ")) {
      assertThat(events.take()).isEqualTo(event);
    }
    assertThatThrownBy(hold::release).isInstanceOf(LockLostException.class);
    locks.removeListener(listener);
    locks.acquire("b").release();
    assertThat(events).isEmpty();
  }

  @Test
  void aListenerSeesAttemptsAndHolds() throws Exception {
    Recorder recorder = new Recorder();
    locks.addListener(recorder);

    long token = locks.withLock("a", DEFAULTS, (Hold hold) -> hold.token());

    LockAttempt attempt = recorder.ended.take();
    assertThat(recorder.events).containsExactly("wait", "granted", "work", "done");
    assertThat(attempt.names()).containsExactly("a");
    assertThat(attempt.kind()).isEqualTo("mutex");
    assertThat(attempt.outcome()).isEqualTo("released");
    assertThat(attempt.lossReason()).isEmpty();
    assertThat(attempt.hold().map(Hold::token)).contains(token);
    assertThat(attempt.waitTime()).isPositive();
    assertThat(attempt.holdTime()).isPositive();
    assertThat(attempt.releaseTime()).isPresent();
  }

  private static final class Recorder implements LockListener {
    final List<String> events = new CopyOnWriteArrayList<>();
    final BlockingQueue<LockAttempt> ended = new LinkedBlockingQueue<>();

    @Override
    public void onWaitStarted(LockAttempt attempt) {
      events.add("wait");
    }

    @Override
    public void onWaitEnded(LockAttempt attempt) {
      events.add(attempt.outcome());
    }

    @Override
    public Runnable onWorkStarted(LockAttempt attempt) {
      events.add("work");
      return () -> events.add("done");
    }

    @Override
    public void onHoldEnded(LockAttempt attempt) {
      ended.add(attempt);
    }
  }
}
