package dev.leasehold;

import java.time.Duration;
import java.time.Instant;
import java.time.temporal.ChronoUnit;
import java.util.ArrayDeque;
import java.util.HashMap;
import java.util.Map;
import java.util.Objects;
import java.util.Queue;
import java.util.StringJoiner;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.locks.ReentrantLock;
import java.util.function.Consumer;
import org.jspecify.annotations.Nullable;

/** The state of one {@code acquire} request, which follows docs/internals/protocol.md. */
final class AgentHold implements Hold {
  static final String LEASE_IS_OVER = "its lease is over";

  /** How long the one check after a pause may take (rule 4). */
  private static final long GRACE = 200 * Clock.MILLISECOND;

  /** The shortest time between two checks, as a deadline that does not move comes closer. */
  private static final long SHORTEST_INTERVAL = 10 * Clock.MILLISECOND;

  /** A deadline this close to the end of the lease is that end. */
  private static final long LEASE_TOLERANCE = 250 * Clock.MILLISECOND;

  private static final Duration MIN_DETACHED_TTL = Duration.ofMillis(400);
  private static final Duration MAX_DETACHED_TTL = Duration.ofHours(24);
  private static final long DETACH_TIMEOUT = 15 * Clock.SECOND;

  private enum State {
    WAITING,
    HELD,
    /** Released or lost. */
    OVER
  }

  private record Loss(LossReason reason, String why, Instant time) {}

  private final Client client;
  private final Connection connection;
  private final long id;
  private final String name;
  private final LockOptions options;
  private final ReentrantLock lock = new ReentrantLock();
  private final Queue<Consumer<? super LockLostException>> callbacks = new ArrayDeque<>(1);

  // These are written under the lock.
  private volatile State state = State.WAITING;
  private volatile Message grant = Message.unavailable("");
  private volatile long deadline;
  private volatile long leaseEnd = Clock.NEVER;
  private volatile @Nullable Loss loss;
  private volatile @Nullable Thread thread;
  private volatile boolean isThreadBound;
  private volatile @Nullable Runnable onReleased;
  private volatile @Nullable Runnable beforeDetach;
  private volatile @Nullable Report report;
  private volatile long minHoldEnd;
  private volatile boolean isDowngraded;
  private volatile boolean finishesJob;

  // These are used only under the lock.
  private long checkAt;
  private int openChecks;
  private int leases;
  private long graceEnd = Clock.NEVER;
  private @Nullable CompletableFuture<Boolean> afterGrace;
  private boolean isReleased;
  private boolean isSupervised;
  private boolean isLossFinal;

  AgentHold(Client client, Connection connection, long id, String name, LockOptions options) {
    this.client = client;
    this.connection = connection;
    this.id = id;
    this.name = name;
    this.options = options;
  }

  /**
   * Sends the request. The hold is registered first, since its loss may follow the grant at once.
   */
  void request(String fields, long limit, Consumer<Message> onAnswer) {
    connection.holds().put(id, this);
    connection.send(id, fields, new Connection.Call(limit, onAnswer));
  }

  /** Takes the grant for a request that was sent at {@code sent}. */
  void onGrant(Message answer, long sent) {
    locked(
        () -> {
          if (state == State.WAITING) {
            grant = answer;
            long now = Clock.now();
            leaseEnd = Clock.after(now, options.leaseNanos());
            minHoldEnd = now + options.minHoldNanos();
            setDeadline(sent, answer);
            state = State.HELD;
          }
        });
  }

  /** Begins to watch the deadline. Until then, a stale grant may wait for its check. */
  void startSupervision() {
    locked(
        () -> {
          isSupervised = true;
          connection.watchdog().wakeBy(Math.min(checkAt, deadline));
        });
  }

  /** Drops a request that the agent has refused. */
  void forget() {
    connection.holds().remove(id);
  }

  /** Cancels the wait, or releases a grant that has not reached the user. */
  void abandon() {
    locked(
        () -> {
          state = State.OVER;
          isReleased = true;
          forget();
          dropMinHold();
          connection.release(id, answer -> {});
        });
  }

  /** Precedes the release of an unused grant, whose cooldown would make every host skip a job. */
  void dropMinHold() {
    if (options.minHoldNanos() > 0) {
      minHoldEnd = 0;
      connection.send("\"do\":\"check\",\"min_hold_ms\":0,\"hold\":" + id, answer -> {});
    }
  }

  /** Releases a grant that no work has used. */
  void discard() {
    dropMinHold();
    var unused = releaseAsync();
  }

  /** Returns whether this hold is for that lock, alone or among others. */
  boolean covers(String lockName) {
    return name.equals(lockName) || (grant.has("tokens") && grant.object("tokens").has(lockName));
  }

  void abandonIfWaiting() {
    locked(
        () -> {
          if (state == State.WAITING) {
            abandon();
          }
        });
  }

  /** Names the thread that acquired the hold, and whether only that thread can release it. */
  void setThread(Thread acquirer, boolean isBound) {
    thread = acquirer;
    isThreadBound = isBound;
  }

  /**
   * Reports the grant, and later the end of the hold, if the client has listeners. Returns false if
   * the hold was lost before they returned.
   */
  boolean reportTo(@Nullable Report target) {
    if (target == null) {
      return true;
    }
    report = target;
    target.grant(this);
    whenLost(target::lost);
    return confirm();
  }

  /** Reports the start of a scoped call's work. */
  Report.@Nullable Scope enter() {
    return Report.enter(report);
  }

  private void reportEndSent() {
    Report known = report;
    if (known != null) {
      known.onEndSent();
    }
  }

  private void reportEndAnswer(Message answer) {
    Report known = report;
    if (known != null) {
      known.onEndAnswered(answer);
    }
  }

  private Outcome reportEnd(Outcome outcome) {
    Report known = report;
    if (known != null && outcome == Outcome.RELEASED) {
      known.released();
    }
    return outcome;
  }

  void onReleased(Runnable callback) {
    Runnable earlier = onReleased;
    onReleased =
        earlier == null
            ? callback
            : () -> {
              earlier.run();
              callback.run();
            };
  }

  /** Sets whether the release says that the job of a ticket with {@code keepOnFailure} is done. */
  void setFinishesJob(boolean finishes) {
    finishesJob = finishes;
  }

  /** Sets the last step before the hold is detached, which may throw to keep it. */
  void beforeDetach(Runnable step) {
    beforeDetach = step;
  }

  /** Interrupts the acquiring thread, unless it has left the critical section. */
  void interruptHolder() {
    locked(
        () -> {
          Thread holder = thread;
          if (holder != null && !isReleased) {
            holder.interrupt();
          }
        });
  }

  /** Does what is due, and returns when to come back. */
  long supervise(long now) {
    lock.lock();
    try {
      if (state == State.OVER && !isReleased) {
        // It is lost, and the user may never release it.
        if (now < deadline) {
          return deadline;
        }
        giveUp();
      }
      if (state != State.HELD || !isSupervised) {
        return Clock.NEVER;
      }
      warnOfDeadThread();
      if (now >= deadline) {
        return expire(now);
      }
      // A little early, so that the checks of many holds share a sweep.
      if (openChecks == 0 && now >= checkAt - (deadline - checkAt) / 8) {
        sendCheck("", answer -> {});
      }
      return openChecks == 0 ? Math.min(checkAt, deadline) : deadline;
    } finally {
      lock.unlock();
    }
  }

  private void warnOfDeadThread() {
    Thread holder = thread;
    if (isThreadBound && holder != null && leaseEnd == Clock.NEVER && !holder.isAlive()) {
      isThreadBound = false;
      connection.background.warn(
          ("the thread \"%s\" has terminated without unlocking \"%s\";"
                  + " the lock is renewed until forceUnlock() or the exit of this JVM")
              .formatted(holder.getName(), name));
    }
  }

  /** Handles a deadline that has passed. Returns when to come back. */
  private long expire(long now) {
    if (Math.max(now, deadline + LEASE_TOLERANCE) >= leaseEnd) {
      loseToClock();
    } else if (graceEnd == Clock.NEVER && openChecks == 0) {
      // A pause kept this process from asking, and the agent has probably renewed the lock.
      sendCheck("", answer -> {});
      graceEnd = Clock.now() + GRACE;
      afterGrace = new CompletableFuture<>();
      connection.watchdog().wakeBy(graceEnd);
    } else if (graceEnd == Clock.NEVER || now >= graceEnd) {
      loseToClock();
    }
    return state == State.HELD ? graceEnd : Clock.NEVER;
  }

  private void loseToClock() {
    if (Math.max(deadline, Clock.now()) >= leaseEnd - LEASE_TOLERANCE) {
      lose(LossReason.LEASE_ENDED, LEASE_IS_OVER);
    } else {
      lose(LossReason.EXPIRED, "no renewal was confirmed before its deadline");
    }
  }

  /** Makes a loss final, and notifies the user. */
  void lose(LossReason reason, String why) {
    locked(
        () -> {
          if (loss == null) {
            loss = new Loss(reason, why, Instant.now().truncatedTo(ChronoUnit.MILLIS));
          }
          if (isReleased && !isLossFinal) {
            return; // the answer to the release decides
          }
          state = State.OVER;
          endGrace();
          notifyCallbacks();
          // The work may go on until the deadline that it was promised, so others wait that long.
          connection.watchdog().wakeBy(deadline);
        });
  }

  /** Lets the agent free the lock of a lost hold. Later calls do nothing. */
  void giveUp() {
    if (connection.holds().remove(id) == null) {
      return;
    }
    if (options.hasLockDelay()) {
      // A release would skip the delay.
      connection.send("\"do\":\"check\",\"max_hold_ms\":0,\"hold\":" + id, answer -> {});
    } else {
      connection.release(id, answer -> {});
    }
  }

  private void notifyCallbacks() {
    isLossFinal = true;
    // One at a time, so that a later call can resume after an OutOfMemoryError.
    while (!callbacks.isEmpty()) {
      Consumer<? super LockLostException> callback = callbacks.element();
      connection.background.execute(() -> callback.accept(lossException()));
      callbacks.remove();
    }
  }

  private void endGrace() {
    if (afterGrace != null) {
      afterGrace.complete(true);
    }
    afterGrace = null;
    graceEnd = Clock.NEVER;
  }

  /** Asks for the current deadline. {@code then} runs after the answer has taken effect. */
  void sendCheck(String fields, Consumer<Message> then) {
    refresh("\"do\":\"check\"" + fields, then);
  }

  private void refresh(String request, Consumer<Message> then) {
    locked(
        () -> {
          openChecks++;
          long sent = Clock.now();
          int lease = leases;
          connection.send(
              request + ",\"hold\":" + id,
              answer -> {
                locked(() -> onRefreshed(sent, lease, answer));
                then.accept(answer);
              });
        });
  }

  private void onRefreshed(long sent, int lease, Message answer) {
    openChecks--;
    // An answer about an earlier lease may promise more than the current one allows.
    if (state != State.HELD || lease != leases) {
      return;
    }
    if (answer.isError()) {
      checkAt = Clock.now() + Clock.SECOND;
    } else if (answer.number("for_ms") > 0) {
      setDeadline(sent, answer);
      if (deadline > Clock.now()) {
        endGrace();
      }
    } else {
      loseToClock();
    }
    connection.watchdog().wakeBy(Math.min(checkAt, deadline));
  }

  private void setDeadline(long sent, Message answer) {
    long now = Clock.now();
    // A request that was delayed promises less than an earlier one, which still holds.
    deadline = Math.max(deadline, sent + answer.number("for_ms") * Clock.MILLISECOND);
    checkAt = now + Math.max((deadline - now) / 3, SHORTEST_INTERVAL);
  }

  /** Returns the nanoseconds until the deadline, or 0. */
  long left() {
    long left = deadline - Clock.now();
    return state == State.HELD && !connection.hasEnded() ? Math.max(left, 0) : 0;
  }

  long leaseEnd() {
    return leaseEnd;
  }

  /** Returns the nanoseconds until the lease is over, or {@link Clock#NEVER} without a lease. */
  long leaseLeft() {
    long end = leaseEnd;
    return end == Clock.NEVER ? end : Math.max(end - Clock.now(), 0);
  }

  /** Like {@link #isHeld}, but after a pause it waits for the agent, so that false is final. */
  boolean confirm() {
    while (left() == 0 && state == State.HELD) {
      CompletableFuture<Boolean> outcome;
      lock.lock();
      try {
        connection.loseIfEnded(this);
        supervise(Clock.now());
        outcome = afterGrace;
      } finally {
        lock.unlock();
      }
      if (outcome != null) {
        outcome.join();
      }
    }
    return state == State.HELD;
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
      change("\"do\":\"downgrade\"");
    } catch (UnavailableException e) {
      // Keeping more than the user needs is safe, and the release frees all of it.
    }
  }

  /** Replaces the lease by so many nanoseconds from now, or by none. */
  void extend(long lease) {
    check();
    await(sendLease(lease));
  }

  /** Sends a new lease. A shorter one counts at once, since the agent may act before it answers. */
  CompletableFuture<Message> sendLease(long lease) {
    CompletableFuture<Message> done = new CompletableFuture<>();
    locked(
        () -> {
          leases++;
          leaseEnd = Clock.after(Clock.now(), lease);
          deadline = Math.min(deadline, leaseEnd);
          connection.watchdog().wakeBy(deadline);
          sendCheck(",\"max_hold_ms\":" + Clock.millis(lease), done::complete);
        });
    return done;
  }

  private void change(String request) {
    check();
    CompletableFuture<Message> done = new CompletableFuture<>();
    refresh(request, done::complete);
    await(done);
  }

  private void await(CompletableFuture<Message> done) {
    Message answer = done.join();
    check();
    if (answer.isError()) {
      throw answer.toException();
    }
  }

  @Override
  public String name() {
    return name;
  }

  @Override
  public long token() {
    return Long.parseUnsignedLong(grant.text("token", ""));
  }

  @Override
  public Map<String, Long> tokens() {
    Map<String, Long> tokens = new HashMap<>(Map.of(name, token()));
    grant
        .object("tokens")
        .fields()
        .forEach((each, token) -> tokens.put(each, Long.parseUnsignedLong(token.toString())));
    return Map.copyOf(tokens);
  }

  @Override
  public Map<String, Fence> fences() {
    if (isDowngraded || options.isRead() || options.getPermits() < options.getCapacity()) {
      throw new InvalidRequestException(
          "a reader of \"" + name + "\", or a holder of only some of its permits, cannot fence");
    }

    // An agent before 0.3.0 sends only the first claim, which identifies the hold just as well.
    String firstClaim = grant.text("claim", "");
    Message claims = grant.object("claims");

    Map<String, Fence> fences = new HashMap<>();
    tokens()
        .forEach(
            (each, token) ->
                fences.put(each, new Fence(each, token, claims.text(each, firstClaim))));
    return Map.copyOf(fences);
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
    whenLost(loss -> connection.background.runCallback(() -> callback.accept(loss)));
  }

  /** Like {@link #onLost}, but a busy callback executor cannot delay it. */
  void whenLost(Consumer<? super LockLostException> callback) {
    locked(
        () -> {
          callbacks.add(callback);
          if (isLossFinal) {
            notifyCallbacks();
          }
        });
  }

  @Override
  public void extend(Duration lease) {
    extend(LockOptions.positive("lease", lease));
  }

  @Override
  public void setMinHold(Duration minHold) {
    if (connection.version() < 2) {
      throw new UnsupportedRequestException("this agent is too old to change a minimum hold");
    }
    long millis = Clock.millis(LockOptions.nonNegative("minHold", minHold));
    check();
    minHoldEnd = Clock.now() + millis * Clock.MILLISECOND;
    change("\"do\":\"check\",\"min_hold_ms\":" + millis);
  }

  @Override
  public void letExpire() {
    long left = leaseLeft();
    if (left == Clock.NEVER) {
      throw new IllegalStateException("the hold of \"" + name + "\" has no lease");
    }
    setMinHold(Duration.ofNanos(left));
    release();
  }

  @Override
  public String detach(Duration ttl) {
    if (ttl.compareTo(MIN_DETACHED_TTL) < 0 || ttl.compareTo(MAX_DETACHED_TTL) > 0) {
      throw new InvalidRequestException("ttl must be between 400 ms and 24 hours, got " + ttl);
    }
    check();
    connection.requireDetach();
    CompletableFuture<Message> pending = new CompletableFuture<>();
    try {
      locked(() -> sendDetach(Clock.millis(ttl.toNanos()), pending));
    } catch (Error e) {
      connection.abort(e);
      throw e;
    }
    Message answer =
        Threads.await(pending, DETACH_TIMEOUT)
            ? pending.join()
            : Message.unavailable("the agent did not confirm that \"" + name + "\" is detached");
    if (answer.isError()) {
      connection.release(id, released -> {}); // no caller would get a late ticket
    }
    finish(reportEnd(onDetachAnswer(answer)));
    if (answer.isError()) {
      throw answer.toException();
    }
    return answer.text("ticket", "");
  }

  /** As with a release, the hold is over whatever the answer. */
  private void sendDetach(long millis, CompletableFuture<Message> pending) {
    if (state != State.HELD) {
      throw lossException();
    }
    Runnable step = beforeDetach;
    if (step != null) {
      step.run();
    }
    isReleased = true;
    state = State.OVER;
    endGrace();
    reportEndSent();
    connection.send(
        "\"do\":\"detach\",\"hold\":" + id + ",\"ttl_ms\":" + millis, pending::complete);
  }

  private Outcome onDetachAnswer(Message answer) {
    reportEndAnswer(answer);
    boolean isLost = "lost".equals(answer.text("error"));
    locked(
        () -> {
          forget();
          if (isLost) {
            lose(LossReason.STORE, "the store no longer had it when it was detached");
            notifyCallbacks();
          } else {
            loss = null;
          }
        });
    return isLost ? Outcome.LOST : Outcome.RELEASED;
  }

  @Override
  public void release() {
    finish(reportEnd(startRelease().join()));
  }

  @Override
  public CompletableFuture<Void> releaseAsync() {
    CompletableFuture<Outcome> outcome = startRelease();
    if (report != null) {
      // Not on the callback executor, where a listener could delay the loss of another hold.
      outcome = outcome.thenApplyAsync(this::reportEnd, connection.background::execute);
    }
    return outcome.thenAcceptAsync(this::finish, connection.background::executeCallback).copy();
  }

  private CompletableFuture<Outcome> startRelease() {
    try {
      return sendRelease();
    } catch (Error e) {
      connection.abort(e);
      throw e;
    }
  }

  private enum Outcome {
    RELEASED,
    LOST,
    REPEATED
  }

  private CompletableFuture<Outcome> sendRelease() {
    lock.lock();
    try {
      if (isReleased) {
        return CompletableFuture.completedFuture(Outcome.REPEATED);
      }
      connection.loseIfEnded(this);
      isReleased = true;
      if (state == State.OVER) {
        return releaseLost().thenApply(done -> Outcome.LOST);
      }
      boolean wasHeld = isHeld();
      state = State.OVER;
      endGrace();
      reportEndSent();
      CompletableFuture<Outcome> outcome = new CompletableFuture<>();
      String request = "\"do\":\"release\",\"hold\":" + id + (finishesJob ? ",\"done\":true" : "");
      connection.send(request, answer -> outcome.complete(onReleaseAnswer(answer, wasHeld)));
      return outcome;
    } finally {
      lock.unlock();
    }
  }

  /** If the hold was lost with its agent, a new agent frees the lock, since the work has ended. */
  private CompletableFuture<Boolean> releaseLost() {
    String instance = connection.departedInstance();
    // After a release, the agent may have passed the claim on to another hold of this process.
    boolean isNeverReleased = connection.holds().containsKey(id);
    giveUp();
    if (instance == null || !isNeverReleased || lossException().reason() != LossReason.AGENT) {
      return CompletableFuture.completedFuture(true);
    }
    Map<String, Object> claims =
        grant.has("claims")
            ? grant.object("claims").fields()
            : Map.of(name, grant.text("claim", ""));
    StringJoiner object = new StringJoiner(",", "{", "}");
    claims.forEach(
        (each, claim) -> object.add(Json.quote(each) + ":" + Json.quote(claim.toString())));
    String cooldown = LockOptions.field("min_hold_ms", Math.max(minHoldEnd - Clock.now(), 0));
    String worker =
        grant.has("worker") ? ",\"worker\":" + Json.quote(grant.text("worker", "")) : "";
    return client.free(
        "\"instance\":" + Json.quote(instance) + ",\"claims\":" + object + cooldown + worker);
  }

  private Outcome onReleaseAnswer(Message answer, boolean wasHeld) {
    reportEndAnswer(answer);
    if (answer.has("warnings")) {
      answer.list("warnings", String.class).forEach(connection.background::warn);
    }
    lock.lock();
    try {
      forget();
      // Without an answer, the clock says whether the work was covered.
      if (answer.isError() ? wasHeld : answer.number("for_ms") > 0) {
        loss = null;
        return Outcome.RELEASED;
      }
      if (wasHeld && leaseLeft() > LEASE_TOLERANCE) {
        lose(LossReason.STORE, "the store no longer had it at its release");
      } else {
        loseToClock();
      }
      notifyCallbacks();
      return Outcome.LOST;
    } finally {
      lock.unlock();
    }
  }

  private void finish(Outcome outcome) {
    if (outcome == Outcome.LOST) {
      throw lossException();
    }
    Runnable callback = onReleased;
    if (outcome == Outcome.RELEASED && callback != null) {
      callback.run();
    }
  }

  private void locked(Runnable section) {
    lock.lock();
    try {
      section.run();
    } finally {
      lock.unlock();
    }
  }

  @Override
  public String toString() {
    return "Hold[" + name + ", token " + grant.text("token") + (isHeld() ? "]" : ", not held]");
  }
}
