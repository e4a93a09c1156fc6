package dev.leasehold;

import java.util.Optional;
import java.util.function.Consumer;

/** A lock whose holder is the leader. Give each candidate a label by which others can reach it. */
public final class Election {
  /** Is notified when this candidate's term begins and ends. The calls alternate, on one thread. */
  public interface Listener {
    /** This candidate leads from now on. Start the work on another thread, and return. */
    void onElected(Hold term);

    /**
     * The term is over: stop the work. After {@link Registration#close}, the lock is released only
     * when this method has returned. After a loss, another candidate may lead already.
     */
    void onDeposed();
  }

  /** A candidacy or a watch, which runs in the background until it is closed. */
  public interface Registration extends AutoCloseable {
    /** Stops it, and waits for its listener, unless the listener itself is the caller. */
    @Override
    void close();
  }

  private final Client client;
  private final String name;
  private final LockOptions options;

  Election(Client client, String name, LockOptions options) {
    this.client = client;
    this.name = name;
    this.options = options.withoutKind();
  }

  /** Returns the name of the election. */
  public String getName() {
    return name;
  }

  /**
   * Waits until this client leads, and returns its term. Without a timeout, this also waits for a
   * store that has never responded, and logs a warning.
   *
   * @throws LockBusyException if the options have a timeout, and it is over
   */
  public Hold lead() throws InterruptedException {
    Acquisition wait = Acquisition.ofCandidate(client, name, options);
    return wait.await().orElseThrow(wait::busy);
  }

  /** Stands for election in the background, and again after each loss or outage. */
  public Registration campaign(Listener listener) {
    return new Candidacy(client, name, options, listener).start();
  }

  /** Asks the store for the current leader. */
  public Optional<ClaimInfo> leader() {
    return leaderOf(client.inspect(name));
  }

  /** Reports the current leader and each change, in order, on a background thread. */
  public Registration watch(Consumer<Optional<ClaimInfo>> listener) {
    return new LeaderWatch(client, name, listener).start();
  }

  static Optional<ClaimInfo> leaderOf(LockInfo lock) {
    return lock.holders().stream().filter(holder -> holder.state().equals("live")).findFirst();
  }
}
