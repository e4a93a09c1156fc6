package dev.leasehold;

import java.util.Optional;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.function.Consumer;

/** Reports the leaders of an election. It outlasts restarts of the agent. */
final class LeaderWatch extends BackgroundLoop {
  private final Consumer<Optional<ClaimInfo>> listener;
  private final String request;

  LeaderWatch(Client client, String name, Consumer<Optional<ClaimInfo>> listener) {
    super(client, name);
    this.listener = listener;
    this.request = Protocol.watch(name);
  }

  @Override
  void step() throws InterruptedException {
    Connection connection = client.connection();
    long id = connection.nextId();
    BlockingQueue<Message> changes = new LinkedBlockingQueue<>();
    connection.watches().put(id, changes::add);
    connection.send(id, request, new Connection.Call(0, changes::add));

    try {
      while (true) {
        Message change = changes.take();
        if (change.isError()) {
          throw change.toException();
        }
        call(() -> listener.accept(Election.leaderOf(LockInfo.of(change.object("lock")))));
      }
    } finally {
      connection.cancelWatch(id);
    }
  }
}
