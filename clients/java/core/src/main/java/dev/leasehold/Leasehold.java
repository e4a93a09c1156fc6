package dev.leasehold;

import dev.leasehold.SingleLock.Side;
import dev.leasehold.internal.TransactionHook;
import java.io.File;
import java.net.URLEncoder;
import java.nio.charset.StandardCharsets;
import java.nio.file.Path;
import java.time.Duration;
import java.util.Collection;
import java.util.List;
import java.util.Objects;
import java.util.Optional;
import java.util.UUID;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionStage;
import java.util.concurrent.Executor;
import java.util.function.Function;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import java.util.stream.IntStream;
import org.jspecify.annotations.Nullable;

/**
 * A client for the locks in one store. It is thread-safe; create one per application.
 *
 * <pre>{@code
 * Leasehold locks = Leasehold.connect("redis://localhost");
 * Receipt receipt =
 *     locks.withLock("order:42", LockOptions.defaults(), hold -> charge(order, hold.token()));
 * }</pre>
 *
 * <p>The client talks to an <em>agent</em>, a small process that renews its locks. It starts the
 * agent at its first request, so creating a client succeeds while the store is down.
 */
public final class Leasehold implements AutoCloseable {
  final Client client;

  private Leasehold(Client client) {
    this.client = client;
  }

  /** Creates a client for the store in {@code LEASEHOLD_URL}, or that of a shared agent. */
  public static Leasehold connect() {
    return builder().build();
  }

  /** Creates a client for a store, such as {@code redis://localhost}. */
  public static Leasehold connect(String url) {
    return builder().url(url).build();
  }

  /** Returns a builder for a client with more settings. */
  public static Builder builder() {
    return new Builder();
  }

  /**
   * Waits for a lock, calls {@code work}, and releases the lock however it ends. This is not
   * re-entrant, and fails as {@link #acquire(String, LockOptions)} does.
   *
   * @throws LockLostException if the lock was lost. If the work throws too, its exception has the
   *     loss as a suppressed one
   */
  public <T extends @Nullable Object> T withLock(String name, LockOptions options, Callable<T> work)
      throws Exception {
    return withLock(name, options, hold -> work.call());
  }

  /** Like {@link #withLock(String, LockOptions, Callable)}, for work that needs its hold. */
  public <T extends @Nullable Object, E extends Exception> T withLock(
      String name, LockOptions options, HoldFunction<T, E> work) throws E, InterruptedException {
    return new Acquisition(client, name, options).withHold(work);
  }

  /**
   * Waits for a lock without blocking, calls {@code work} on a background thread, and releases the
   * lock when its stage completes. The returned future completes after the release, and fails as
   * {@link #withLock(String, LockOptions, Callable)} does.
   *
   * <p>Cancelling the future, or {@code orTimeout}, leaves the queue. Work that has begun keeps the
   * lock until its own stage completes, since cancelling a future does not stop it.
   */
  public <T extends @Nullable Object> CompletableFuture<T> withLockAsync(
      String name, LockOptions options, Function<? super Hold, ? extends CompletionStage<T>> work) {
    return new AsyncScope<T>(work).start(new Acquisition(client, name, options));
  }

  /** Like {@link #withLockAsync}, for up to 10,000 locks: all or none. */
  public <T extends @Nullable Object> CompletableFuture<T> withLocksAsync(
      Collection<String> names,
      LockOptions options,
      Function<? super Hold, ? extends CompletionStage<T>> work) {
    return new AsyncScope<T>(work).start(Acquisition.ofAll(client, List.copyOf(names), options));
  }

  /** Returns a re-entrant lock. All objects with this name stand for the same lock. */
  public LeaseLock getLock(String name) {
    return getLock(name, LockOptions.defaults());
  }

  /** Returns a re-entrant lock. The options apply to holds that begin through this object. */
  public LeaseLock getLock(String name, LockOptions options) {
    return new SingleLock(client, Objects.requireNonNull(name), Side.MUTEX, options);
  }

  /**
   * Returns the lock of {@link #getLock(String)}, but its waiters are normally served in <a
   * href="https://github.com/OWNER/leasehold/blob/main/docs/reference/guarantees.md#arrival-order">arrival
   * order</a> across all clients. Each hand-off goes through the store, so a contended lock is
   * slower.
   */
  public LeaseLock getFairLock(String name) {
    return getLock(name, LockOptions.defaults().withoutLocalQueue());
  }

  /** Returns a re-entrant read-write lock. */
  public LeaseReadWriteLock getReadWriteLock(String name) {
    return getReadWriteLock(name, LockOptions.defaults());
  }

  /** Returns a re-entrant read-write lock with options. */
  public LeaseReadWriteLock getReadWriteLock(String name, LockOptions options) {
    record Sides(LeaseLock readLock, LeaseLock writeLock) implements LeaseReadWriteLock {}
    return new Sides(
        new SingleLock(client, Objects.requireNonNull(name), Side.READ, options),
        new SingleLock(client, name, Side.WRITE, options));
  }

  /**
   * Returns a lock that acquires all of {@code locks} or none, and cannot deadlock with another
   * multi-lock. They may belong to different clients.
   */
  public LeaseLock getMultiLock(LeaseLock... locks) {
    return new MultiLock(List.of(locks));
  }

  /** Returns a semaphore whose number of permits this client has set, or will set. */
  public LeaseSemaphore getSemaphore(String name) {
    return new LeaseSemaphore(client, name, LockOptions.defaults(), -1);
  }

  /** Returns a semaphore with so many permits. */
  public LeaseSemaphore getSemaphore(String name, int permits) {
    return getSemaphore(name, permits, LockOptions.defaults());
  }

  /** Returns a semaphore with so many permits, and with options. */
  public LeaseSemaphore getSemaphore(String name, int permits, LockOptions options) {
    if (permits < 1) {
      throw new IllegalArgumentException("a semaphore needs at least one permit, not " + permits);
    }
    return new LeaseSemaphore(client, name, options, permits);
  }

  /** Returns a pool of 1 to 4,096 members. Duplicates count once. */
  public LockPool getPool(String name, Collection<String> members) {
    return getPool(name, members, LockOptions.defaults());
  }

  /** Returns a pool of 1 to 4,096 members, whose holds have these options. */
  public LockPool getPool(String name, Collection<String> members, LockOptions options) {
    return new LockPool(client, Objects.requireNonNull(name), members, options);
  }

  /** Returns a pool whose members are the numbers from 0 to {@code size - 1}. */
  public LockPool getPool(String name, int size) {
    return getPool(name, size, LockOptions.defaults());
  }

  /** Returns a pool whose members are the numbers from 0 to {@code size - 1}, with options. */
  public LockPool getPool(String name, int size, LockOptions options) {
    LockPool.requireSize(size);
    return getPool(name, IntStream.range(0, size).mapToObj(Integer::toString).toList(), options);
  }

  /** Returns an election. */
  public Election getElection(String name) {
    return getElection(name, LockOptions.defaults());
  }

  /** Returns an election whose terms have these options. */
  public Election getElection(String name, LockOptions options) {
    return new Election(client, Objects.requireNonNull(name), options);
  }

  /** Waits for a lock. See {@link #acquire(String, LockOptions)}. */
  public Hold acquire(String name) throws InterruptedException {
    return acquire(name, LockOptions.defaults());
  }

  /**
   * Waits for a lock. Each call is a separate owner, so this is not re-entrant.
   *
   * @throws LockBusyException if other owners held the lock until the timeout
   * @throws DeadlockException if the wait has no timeout, and could never end
   * @throws UnavailableException if the store was down at the timeout
   * @throws InterruptedException if the thread was interrupted; the lock is then not held
   */
  public Hold acquire(String name, LockOptions options) throws InterruptedException {
    Acquisition wait = new Acquisition(client, name, options);
    return wait.await().map(wait::handleOf).orElseThrow(wait::busy);
  }

  /** Like {@link #acquire(String, LockOptions)}, for up to 10,000 locks: all or none. */
  public Hold acquireAll(Collection<String> names, LockOptions options)
      throws InterruptedException {
    Acquisition wait = Acquisition.ofAll(client, List.copyOf(names), options);
    return wait.await().map(wait::handleOf).orElseThrow(wait::busy);
  }

  /** Acquires a lock if it is free, regardless of interrupts. */
  public Optional<Hold> tryAcquire(String name) {
    Acquisition wait = new Acquisition(client, name, LockOptions.defaults().timeoutNanos(0));
    return wait.awaitUninterruptibly().map(wait::handleOf);
  }

  /**
   * Acquires a lock, or returns nothing if other owners hold it. This waits only if the options
   * have a timeout.
   *
   * @throws UnavailableException if the store was down at the timeout
   */
  public Optional<Hold> tryAcquire(String name, LockOptions options) throws InterruptedException {
    Acquisition wait = new Acquisition(client, name, options.bounded());
    return wait.await().map(wait::handleOf);
  }

  /** Waits for a lock without blocking. See {@link #acquireAsync(String, LockOptions)}. */
  public CompletableFuture<Hold> acquireAsync(String name) {
    return acquireAsync(name, LockOptions.defaults());
  }

  /**
   * Does what {@link #acquire(String, LockOptions)} does, without blocking. The future completes on
   * a background thread. Cancelling it, or {@code orTimeout}, leaves the queue.
   *
   * <p>Prefer {@link #withLockAsync}: if a stage that depends on this future is cancelled or times
   * out, no code gets the hold, and it is renewed until the client is closed.
   */
  public CompletableFuture<Hold> acquireAsync(String name, LockOptions options) {
    Acquisition wait = new Acquisition(client, name, options);
    return wait.async(hold -> hold.orElseThrow(wait::busy));
  }

  /** Does what {@link #tryAcquire(String, LockOptions)} does, without blocking. */
  public CompletableFuture<Optional<Hold>> tryAcquireAsync(String name, LockOptions options) {
    return new Acquisition(client, name, options.bounded())
        .async(granted -> granted.map(Hold.class::cast));
  }

  /**
   * Takes over a lock from {@link Hold#detach}, in any process and language. The hold is renewed
   * again, has its original token, and is not re-entrant.
   *
   * @throws LockLostException if the lock has expired, or was released or revoked. Its {@code
   *     name()} is then empty
   * @throws LockBusyException if another worker has the ticket
   * @throws InvalidRequestException if this is no ticket
   * @throws UnavailableException if the store is down; this does not wait for it, so try again
   * @throws UnsupportedRequestException if the client has a fallback
   * @throws InterruptedException if the thread was interrupted; the ticket stays valid
   */
  public Hold resume(String ticket) throws InterruptedException {
    return resume(ticket, ResumeOptions.defaults());
  }

  private AgentHold resume(String ticket, ResumeOptions options) throws InterruptedException {
    if (Thread.interrupted()) {
      throw new InterruptedException();
    }
    AgentHold hold = new Resumption(client, options).await(Objects.requireNonNull(ticket));
    hold.context().setOwnership(Ownership.likely(Clock.now()));
    return hold;
  }

  /**
   * Resumes a ticket, calls {@code work}, and releases the lock. It fails as {@link
   * #resume(String)} and {@link #withLock(String, LockOptions, Callable)} do. The options let it
   * wait, and keep the ticket for a retry.
   */
  public <T extends @Nullable Object, E extends Exception> T withResumed(
      String ticket, ResumeOptions options, HoldFunction<T, E> work)
      throws E, InterruptedException {
    try (AgentHold hold = resume(ticket, options);
        Report.Scope scope = hold.context().enterScope()) {
      hold.context().makeOwnershipCertain();

      // With keepOnFailure, only a release that says "the job is done" frees the lock. After a
      // failure it must not say so, which keeps the ticket valid.
      hold.context().setFinishesJob(options.keepsOnFailure);

      try {
        hold.check(); // a listener may have blocked
        return work.apply(hold);
      } catch (Throwable failure) {
        hold.context().setFinishesJob(false);
        throw failure;
      }
    }
  }

  /** Returns the holders and waiters of a lock. */
  public LockInfo inspect(String name) {
    return client.inspect(name);
  }

  /** Returns every lock with a holder or a waiter, by name; on Redis, up to a second late. */
  public List<LockInfo> list() {
    return client.call(Protocol.list()).list("locks", Message.class).stream()
        .map(LockInfo::of)
        .toList();
  }

  /**
   * Returns normally if the store responds to a read within {@code timeout}, as for a health check.
   *
   * @throws LeaseholdException with the cause, if it does not
   */
  public void ping(Duration timeout) {
    Client.await(client.probe(), LockOptions.positive("timeout", timeout));
  }

  /** Adds a listener for all attempts and holds that begin from now on. */
  public void addListener(LockListener listener) {
    if (listener instanceof TransactionHook hook) {
      client.transactionHolds.hook = hook;
      return;
    }

    client.listeners.add(Objects.requireNonNull(listener));
  }

  /** Removes a listener. */
  public void removeListener(LockListener listener) {
    client.listeners.remove(listener);
  }

  /**
   * Ends all waits and candidacies, and marks all holds as lost, which notifies their holders. As
   * after a force-release, each lock is free once its holder has released it, its last deadline has
   * passed, or the JVM has exited. This does not wait for that. To let running work finish under
   * its locks, use {@link #closeWhenIdle} instead.
   */
  @Override
  public void close() {
    client.close();
  }

  /** Does what {@link #close} does, under Redisson's name. */
  public void shutdown() {
    close();
  }

  /**
   * Ends all waits and candidacies and rejects new ones, but keeps each hold until it is released
   * or the JVM exits. This returns at once.
   */
  public void closeWhenIdle() {
    client.closeWhenIdle(0);
  }

  /**
   * Does what {@link #closeWhenIdle()} does, and waits for the last release and for the client's
   * threads.
   *
   * @return false if the timeout came first; the client still closes after its last release
   */
  public boolean closeWhenIdle(Duration timeout) {
    return client.closeWhenIdle(LockOptions.nonNegative("timeout", timeout));
  }

  /** The settings of a client. */
  public static final class Builder {
    /** Matches a SQLite URL with a relative path, which is its group 1. */
    private static final Pattern RELATIVE_SQLITE =
        Pattern.compile(
            Windows.IS_CURRENT ? "(?i)sqlite:(?![a-z]:)([^/\\\\?:].*)" : "(?i)sqlite:([^/?:].*)");

    /**
     * Matches a {@code memory:} URL, with or without quotes around it. Group 2 follows the scheme.
     */
    private static final Pattern MEMORY = Pattern.compile("(?i)([\"']?)memory:(.*)\\1");

    private @Nullable String url;
    private @Nullable String fallback;
    private @Nullable String label;
    private @Nullable Path agent;
    private @Nullable Path program;
    private @Nullable Executor callbackExecutor;
    private @Nullable Callable<Credentials> credentials;
    private Runnable beforeAgentConnect = () -> {};

    private Builder() {}

    /** Sets the store. Default: {@code LEASEHOLD_URL}, or the store of a shared agent. */
    public Builder url(String url) {
      this.url = absolute(url.strip());
      return this;
    }

    /** Sets a database that serves while Redis is down. Default: {@code LEASEHOLD_FALLBACK}. */
    public Builder fallback(String url) {
      fallback = absolute(url.strip());
      return this;
    }

    /** Uses no fallback, even if the agent has one. */
    public Builder noFallback() {
      fallback = "none";
      return this;
    }

    /**
     * Calls the provider on a background thread before the agent opens a connection to the store,
     * as for a rotated password or an IAM token. If it throws, the previous credentials are used.
     */
    public Builder credentials(Callable<Credentials> provider) {
      credentials = Objects.requireNonNull(provider);
      return this;
    }

    /**
     * Runs the task on a background thread each time before the client starts an agent or connects
     * to one, as to restore a temporary file that the URL names. If it throws, the waiting calls
     * get an {@link UnavailableException}, and a later call runs it again.
     */
    public Builder beforeAgentConnect(Runnable task) {
      beforeAgentConnect = Objects.requireNonNull(task);
      return this;
    }

    /** Sets free-form text by which {@code leasehold list} names this client. */
    public Builder label(String label) {
      this.label = label;
      return this;
    }

    /** Uses the running agent at this socket or named pipe. Default: {@code LEASEHOLD_AGENT}. */
    public Builder agent(Path socket) {
      agent = socket;
      return this;
    }

    /**
     * Starts the agent from this binary. Default: {@code LEASEHOLD_PROGRAM}, else the binary in the
     * class path, else {@code leasehold} in the {@code PATH}.
     */
    public Builder program(Path binary) {
      program = binary;
      return this;
    }

    /**
     * Sets the executor that runs {@code onLost} callbacks and completes the client's futures. It
     * must never drop a task; one that it rejects runs on a thread of the client. Default: a pool
     * that grows as needed.
     */
    public Builder callbackExecutor(Executor executor) {
      callbackExecutor = Objects.requireNonNull(executor);
      return this;
    }

    /** Creates the client. This starts no process and opens no connection. */
    public Leasehold build() {
      // An agent or a binary that was set in code overrides both environment variables.
      boolean isChosen = agent != null || program != null;
      Path socket = isChosen ? agent : path("LEASEHOLD_AGENT");
      String store = url != null ? url : variable("LEASEHOLD_URL");
      // A memory store exists only inside its agent, so its clients in this JVM must share one. The
      // key of that agent is the `hello` request, without the client's own label and credentials.
      Matcher memory = MEMORY.matcher(store == null || socket != null ? "" : store);
      boolean isMemory = memory.matches();

      String hello =
          Protocol.hello(
              ProcessHandle.current().pid(),
              programName(),
              isMemory ? "memory:" + memory.group(2) : store,
              fallback != null ? fallback : variable("LEASEHOLD_FALLBACK"));
      Path binary = isChosen ? program : path("LEASEHOLD_PROGRAM");

      Callable<Credentials> provider = isMemory ? null : credentials;
      String providerId = provider == null ? null : UUID.randomUUID().toString();
      String ownHello = Protocol.withIdentity(hello, label, providerId);

      Settings settings =
          new Settings(ownHello, hello, isMemory, socket, binary, provider, beforeAgentConnect);
      return new Leasehold(new Client(settings, callbackExecutor));
    }

    /** Returns the main class or jar, without its arguments, which may be secret. */
    private static String programName() {
      String main = System.getProperty("sun.java.command", "").split(" ", 2)[0];
      return main.isEmpty() ? "java" : new File(main).getName();
    }

    private static @Nullable Path path(String variable) {
      String value = System.getenv(variable);
      return value == null || value.isBlank() ? null : Path.of(value);
    }

    private static @Nullable String variable(String name) {
      String value = System.getenv(name);
      return value == null || value.isBlank() ? null : absolute(value.strip());
    }

    /**
     * Makes the path of a SQLite URL absolute, since a shared agent has another working directory.
     */
    private static String absolute(String url) {
      Matcher relative = RELATIVE_SQLITE.matcher(url);
      if (!relative.matches()) {
        return url;
      }
      String directory = URLEncoder.encode(System.getProperty("user.dir"), StandardCharsets.UTF_8);
      directory = directory.replace("+", "%20").replace("%2F", "/");
      if (Windows.IS_CURRENT) {
        directory = directory.replace("%3A", ":").replace("%5C", "\\");
      }
      return "sqlite:" + directory + "/" + relative.group(1);
    }
  }
}
