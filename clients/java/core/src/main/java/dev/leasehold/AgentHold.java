package dev.leasehold;

import java.sql.SQLException;
import java.time.Duration;
import java.time.Instant;
import java.time.temporal.ChronoUnit;
import java.util.ArrayDeque;
import java.util.Collection;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import java.util.Queue;
import java.util.concurrent.CompletableFuture;
import java.util.function.Consumer;
import org.jspecify.annotations.Nullable;

/**
 * One hold, from its request to its release or loss. Its {@link Lease} keeps the state and the
 * deadline; this class reads the clock, sends the requests and notifies the user. Its {@link
 * Releaser} ends it.
 *
 * <p>The user's threads, the connection's reader and the {@link Watchdog} all call it. The lease
 * changes under the lock, together with the request that the change needs, so the agent receives
 * requests in the order of the changes. Checking a valid hold takes no lock.
 *
 * <p>The agent renews the lock, and a <em>check</em> request fetches the new deadline. If this
 * process was paused past the deadline, a short <em>grace period</em> allows for one late check.
 * Times are nanoseconds of {@link Clock}.
 */
final class AgentHold implements Hold {
  static final String MAX_HOLD_MESSAGE = "its lease is over";

  private record Loss(LossReason reason, String why, Instant time) {}

  private final Connection connection;
  private final long id;
  private final LockOptions options;
  private final Object lock = new Object();
  private final Lease lease = new Lease();
  private final HoldContext context = new HoldContext();
  private final Releaser releaser;

  /** The loss callbacks that have not been dispatched. Guarded by the lock. */
  private final Queue<Consumer<? super LockLostException>> callbacks = new ArrayDeque<>(1);

  /** Wakes the callers of {@link #confirm} when a grace period ends. Guarded by the lock. */
  private @Nullable CompletableFuture<Boolean> afterGrace;

  /** A wait for a pool has the pool's name, until its grant names the member. */
  private volatile String name;

  /** Written once, under the lock, before the lease becomes held. */
  private volatile Grant grant = Grant.NONE;

  /** The first cause of a loss, unless the release proves it wrong. Written under the lock. */
  private volatile @Nullable Loss loss;

  /** The end of the cooldown, for a new agent that frees the lock in place of a dead one. */
  private volatile long minHoldEnd;

  /** A downgraded hold shares its lock, so it can no longer fence. */
  private volatile boolean isDowngraded;

  AgentHold(Client client, Connection connection, long id, String name, LockOptions options) {
    this.connection = connection;
    this.id = id;
    this.name = name;
    this.options = options;
    this.releaser = new Releaser(this, client, connection, id, lock, lease);
  }

  /**
   * Sends the request. The hold is registered first, since its loss may follow the grant at once.
   */
  void request(String request, long deadline, Consumer<Message> onResponse) {
    connection.holds().put(id, this);
    connection.send(id, request, new Connection.Call(deadline, onResponse));
  }

  /** Takes the full name of a pool's member. Call it before {@link #onGrant}. */
  void rename(String memberName) {
    name = memberName;
  }

  /** Applies the grant for a request that was sent at {@code sent}. */
  void onGrant(Message response, long sent) {
    synchronized (lock) {
      if (lease.isWaiting()) {
        grant = new Grant(response);
        long now = Clock.now();
        minHoldEnd = now + options.minHoldNanos();
        lease.grant(sent, response.validity(), options.maxHoldNanos(), now);
      }
    }
  }

  /** Begins to watch the deadline. Until then, a stale grant may wait for its check. */
  void startSupervision() {
    synchronized (lock) {
      lease.startSupervision();
      connection.watchdog().wakeBy(lease.nextCheckOrDeadline());
    }
  }

  void unregister() {
    connection.holds().remove(id);
  }

  /** Cancels the wait, or releases a grant that has not reached the user. */
  void cancel() {
    synchronized (lock) {
      lease.release();
      unregister();
      dropMinHold();
      connection.release(id, response -> {});
    }
  }

  /**
   * Cancels the cooldown of {@code minHold} before an unused grant is released. No work was done,
   * so a cooldown would make every host skip the job.
   */
  void dropMinHold() {
    if (options.minHoldNanos() > 0) {
      minHoldEnd = 0;
      connection.send(Protocol.setMinHold(id, 0), response -> {});
    }
  }

  void releaseUnused() {
    dropMinHold();
    var _ = releaseAsync();
  }

  /** Returns whether this hold is for that lock, alone or among others. */
  boolean covers(String lockName) {
    return name.equals(lockName) || grant.includes(lockName);
  }

  void cancelIfWaiting() {
    synchronized (lock) {
      if (lease.isWaiting()) {
        cancel();
      }
    }
  }

  boolean isWaiting() {
    return lease.isWaiting();
  }

  /** Like {@link #isHeld}, but still true after a pause, until the late check has decided. */
  boolean isGranted() {
    return lease.isHeld();
  }

  /** Returns whether the end of the maximum hold will interrupt the acquiring thread. */
  boolean willInterrupt() {
    return options.isInterruptOnLoss() && lease.maxHoldEnd() != Clock.NEVER;
  }

  HoldContext context() {
    return context;
  }

  /**
   * Reports the grant, and later the end of the hold, if the client has listeners. Returns false if
   * the hold was lost before they returned.
   */
  boolean reportTo(@Nullable Report target) {
    if (target == null) {
      return true;
    }
    context.setReport(target);
    target.grant(this);
    addInternalLossCallback(target::lost);
    return confirm();
  }

  /** Interrupts the acquiring thread, unless it has left the critical section. */
  void interruptHolder() {
    synchronized (lock) {
      Thread holder = context.thread();
      if (holder != null && !lease.isReleased()) {
        holder.interrupt();
      }
    }
  }

  /** Sends a check or expires the hold if that is due. Returns when to call this again. */
  long supervise(long now) {
    synchronized (lock) {
      if (lease.isLost() && !lease.isReleased()) {
        // The user may never release a lost hold, so its deadline frees the lock.
        if (now < lease.deadline()) {
          return lease.deadline();
        }
        freeLostLock();
      }
      if (!lease.needsSupervision()) {
        return Clock.NEVER;
      }

      warnOfDeadThread();
      if (now >= lease.deadline()) {
        return onDeadlinePassed(now);
      }

      if (lease.isCheckDue(now)) {
        sendCheck(response -> {});
      }
      return lease.nextSweep();
    }
  }

  private void warnOfDeadThread() {
    Thread holder = context.thread();
    // A hold with a maximum ends by itself, so only one without needs the warning.
    if (context.isThreadBound()
        && holder != null
        && lease.maxHoldEnd() == Clock.NEVER
        && !holder.isAlive()) {
      context.unbindThread();
      connection.background.warn(
          ("the thread \"%s\" has terminated without unlocking \"%s\";"
                  + " the lock is renewed until forceUnlock() or the exit of this JVM")
              .formatted(holder.getName(), name));
    }
  }

  /** Loses the hold, or gives it one check after a pause. Returns when to supervise it again. */
  private long onDeadlinePassed(long now) {
    if (!lease.mayRecover(now)) {
      expire();
    } else if (!lease.isInGrace()) {
      sendCheck(response -> {});
      lease.startGrace(Clock.now());
      afterGrace = new CompletableFuture<>();
      connection.watchdog().wakeBy(lease.graceEnd());
    }

    return lease.isHeld() ? lease.graceEnd() : Clock.NEVER;
  }

  /** Loses the hold without a notification from the agent that says why. Needs the lock. */
  void expire() {
    if (lease.hasReachedMaxHold(Clock.now())) {
      lose(LossReason.LEASE_ENDED, MAX_HOLD_MESSAGE);
    } else {
      lose(LossReason.EXPIRED, "no renewal was confirmed before its deadline");
    }
  }

  /** Makes a loss final, and notifies the user. */
  void lose(LossReason reason, String why) {
    synchronized (lock) {
      if (loss == null) {
        loss = new Loss(reason, why, Instant.now().truncatedTo(ChronoUnit.MILLIS));
      }
      if (!lease.lose()) {
        return; // the response to the release decides
      }

      endGrace();
      notifyCallbacks();

      // The work may go on until its last confirmed deadline, so the lock is not freed yet. At
      // that deadline, supervise() frees it.
      connection.watchdog().wakeBy(lease.deadline());
    }
  }

  /** Lets the agent free the lock of a lost hold. Later calls do nothing. */
  void freeLostLock() {
    if (connection.holds().remove(id) == null) {
      return;
    }
    if (options.hasLockDelay()) {
      // The lock delay is a cooldown after a loss. A release would skip it, so expire the hold.
      connection.send(Protocol.expire(id), response -> {});
    } else {
      connection.release(id, response -> {});
    }
  }

  /** Applies a response to a release or a detach that proves a loss. Needs the lock. */
  void loseAtRelease() {
    lease.loseAtRelease();
    notifyCallbacks();
  }

  /** Applies a response to a release or a detach that shows no loss. Needs the lock. */
  void clearLoss() {
    loss = null;
  }

  private void notifyCallbacks() {
    // One at a time, so that a later call can resume after an OutOfMemoryError.
    while (!callbacks.isEmpty()) {
      Consumer<? super LockLostException> callback = callbacks.element();
      connection.background.execute(() -> callback.accept(lossException()));
      callbacks.remove();
    }
  }

  /** Wakes the callers of {@link #confirm}. Needs the lock. */
  void endGrace() {
    if (afterGrace != null) {
      afterGrace.complete(true);
    }
    afterGrace = null;
    lease.endGrace();
  }

  /** Requests the current deadline. {@code then} runs after the response has taken effect. */
  void sendCheck(Consumer<Message> then) {
    refresh(Protocol.check(id), then);
  }

  /** Sends a request whose response confirms the deadline. */
  private void refresh(String request, Consumer<Message> then) {
    synchronized (lock) {
      int generation = lease.startCheck();
      long sent = Clock.now();
      connection.send(
          request,
          response -> {
            synchronized (lock) {
              onRefreshed(sent, generation, response);
            }
            then.accept(response);
          });
    }
  }

  private void onRefreshed(long sent, int generation, Message response) {
    if (!lease.finishCheck(generation)) {
      return;
    }

    if (response.isError()) {
      lease.retryCheckLater(Clock.now(), Watchdog.isTimeout(response));
    } else if (response.validity() > 0) {
      lease.confirm(sent, response.validity(), Clock.now());
      if (lease.deadline() > Clock.now()) {
        endGrace();
      }
    } else {
      expire();
    }

    connection.watchdog().wakeBy(lease.nextCheckOrDeadline());
  }

  /** Returns the nanoseconds until the deadline, or 0. */
  long left() {
    long left = lease.deadline() - Clock.now();
    return lease.isHeld() && !connection.hasEnded() ? Math.max(left, 0) : 0;
  }

  long minHoldEnd() {
    return minHoldEnd;
  }

  long maxHoldEnd() {
    return lease.maxHoldEnd();
  }

  /** Returns the nanoseconds left of the maximum hold, or {@link Clock#NEVER} without one. */
  long maxHoldLeft() {
    long end = lease.maxHoldEnd();
    return end == Clock.NEVER ? end : Math.max(end - Clock.now(), 0);
  }

  /** Like {@link #isHeld}, but after a pause it waits for the agent, so that false is final. */
  boolean confirm() {
    while (left() == 0 && lease.isHeld()) {
      CompletableFuture<Boolean> outcome;
      synchronized (lock) {
        connection.loseIfEnded(this);
        supervise(Clock.now());
        outcome = afterGrace;
      }

      // Wait outside the lock, which the reader needs to apply the response.
      if (outcome != null) {
        outcome.join();
      }
    }

    return lease.isHeld();
  }

  LockLostException lossException() {
    Loss known = loss;
    return known == null
        ? new LockLostException(name, LossReason.RELEASED, "it was released", Instant.now())
        : new LockLostException(name, known.reason, known.why, known.time);
  }

  /** Turns a writer into a reader, or keeps one permit of a semaphore. */
  void downgrade() {
    isDowngraded = true;
    try {
      change(Protocol.downgrade(id));
    } catch (UnavailableException e) {
      // Keeping more than the user needs is safe, and the release frees all of it.
    }
  }

  /** Replaces the maximum hold by so many nanoseconds from now, or by none. */
  void extend(long maxHold) {
    check();
    await(sendMaxHold(maxHold));
  }

  /** Like {@link #extend(long)}, but neither checks the hold nor waits for the agent. */
  CompletableFuture<Message> sendMaxHold(long maxHold) {
    CompletableFuture<Message> done = new CompletableFuture<>();
    synchronized (lock) {
      lease.setMaxHold(maxHold, Clock.now());
      connection.watchdog().wakeBy(lease.deadline());
      refresh(Protocol.setMaxHold(id, maxHold), done::complete);
    }
    return done;
  }

  private void change(String request) {
    check();
    CompletableFuture<Message> done = new CompletableFuture<>();
    refresh(request, done::complete);
    await(done);
  }

  private void await(CompletableFuture<Message> done) {
    Message response = done.join();
    check();
    if (response.isError()) {
      throw response.toException();
    }
  }

  @Override
  public String name() {
    return name;
  }

  @Override
  public Optional<String> member() {
    return Optional.ofNullable(grant.member());
  }

  @Override
  public List<String> members() {
    return grant.members();
  }

  @Override
  public long token() {
    return grant.token();
  }

  @Override
  public Map<String, Long> tokens() {
    return grant.tokens(name);
  }

  @Override
  public Map<String, Fence> fences() {
    if (isDowngraded || options.isRead() || options.getPermits() < options.getCapacity()) {
      throw new InvalidRequestException(
          "a reader of \"" + name + "\", or a holder of only some of its permits, cannot fence");
    }

    return grant.fences(name);
  }

  @Override
  public void fence(java.sql.Connection database) throws SQLException {
    FenceTable.write(database, beginFence());
  }

  /** Returns the fences for a write to SQL. No other use of them checks the snapshot. */
  Collection<Fence> beginFence() {
    Collection<Fence> fences = fences().values();

    context.sections().ifPresent(HoldSections::onFence);
    return fences;
  }

  @Override
  public boolean isHeld() {
    return left() > 0;
  }

  @Override
  public Duration remaining() {
    return Duration.ofNanos(left());
  }

  @Override
  public void check() {
    if (!confirm()) {
      throw lossException();
    }
  }

  @Override
  public void onLost(Consumer<? super LockLostException> callback) {
    Objects.requireNonNull(callback);
    addInternalLossCallback(loss -> connection.background.runCallback(() -> callback.accept(loss)));
  }

  /** Like {@link #onLost}, but a busy callback executor cannot delay it. */
  void addInternalLossCallback(Consumer<? super LockLostException> callback) {
    synchronized (lock) {
      callbacks.add(callback);
      if (lease.isLost()) {
        notifyCallbacks();
      }
    }
  }

  @Override
  public void extend(Duration lease) {
    extend(LockOptions.positive("lease", lease));
  }

  @Override
  public void setMinHold(Duration minHold) {
    long nanos = Clock.millis(LockOptions.nonNegative("minHold", minHold)) * Clock.MILLISECOND;
    check();

    minHoldEnd = Clock.now() + nanos;
    change(Protocol.setMinHold(id, nanos));
  }

  @Override
  public void letExpire() {
    setMinHold(Duration.ofNanos(requireLeaseLeft()));
    release();
  }

  @Override
  public void letExpireOnRelease() {
    // An inner call must not shorten the minimum hold of its caller.
    setMinHold(Duration.ofNanos(Math.max(requireLeaseLeft(), minHoldEnd - Clock.now())));
  }

  private long requireLeaseLeft() {
    long left = maxHoldLeft();
    if (left == Clock.NEVER) {
      throw new IllegalStateException("the hold of \"" + name + "\" has no lease");
    }
    return left;
  }

  @Override
  public String detach(Duration ttl) {
    return releaser.detach(ttl);
  }

  @Override
  public void release() {
    context.sections().ifPresentOrElse(sections -> sections.release(releaser), releaser::release);
  }

  @Override
  public CompletableFuture<Void> releaseAsync() {
    return context
        .sections()
        .map(sections -> sections.releaseAsync(releaser))
        .orElseGet(releaser::releaseAsync);
  }

  /** Returns the request with which a new agent frees this lock in place of a dead one. */
  String freeRequest(String deadInstance) {
    long cooldown = Math.max(minHoldEnd - Clock.now(), 0);
    return Protocol.free(deadInstance, grant.claims(name), cooldown, grant.worker());
  }

  /** The handles of all levels of a re-entrant lock are equal. */
  @Override
  public boolean equals(@Nullable Object other) {
    return this == (other instanceof ForwardingHold handle ? handle.hold : other);
  }

  @Override
  public int hashCode() {
    return System.identityHashCode(this);
  }

  @Override
  public String toString() {
    String token = grant.response().text("token");
    return "Hold[" + name + ", token " + token + (isHeld() ? "]" : ", not held]");
  }
}
