package dev.leasehold;

import java.util.concurrent.CountDownLatch;

/** Stands for election, one term after the other. */
final class Candidacy extends BackgroundLoop {
  private final LockOptions options;
  private final Election.Listener listener;

  Candidacy(Client client, String name, LockOptions options, Election.Listener listener) {
    super(client, name);
    this.options = options.timeoutNanos(Clock.NEVER);
    this.listener = listener;
  }

  @Override
  void step() throws InterruptedException {
    Acquisition wait = Acquisition.ofCandidate(client, name, options);
    AgentHold term = wait.await().orElseThrow(wait::busy);

    CountDownLatch over = new CountDownLatch(1);
    term.addInternalLossCallback(loss -> over.countDown());
    term.context().onReleased(over::countDown);

    try (term) {
      try {
        call(() -> listener.onElected(term));
        over.await();
      } finally {
        Thread.interrupted(); // the listener may have to wait for its work
        call(listener::onDeposed);
      }
    } catch (LockLostException e) {
      if (e.reason() != LossReason.CLOSED) {
        client.background.warn(String.valueOf(e.getMessage()));
      }
    }
  }
}
