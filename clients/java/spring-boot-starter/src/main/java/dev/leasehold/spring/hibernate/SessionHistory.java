package dev.leasehold.spring.hibernate;

import java.lang.ref.WeakReference;
import java.util.ArrayList;
import java.util.Collections;
import java.util.HashMap;
import java.util.HashSet;
import java.util.Iterator;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.WeakHashMap;
import java.util.function.Consumer;
import org.hibernate.SessionEventListener;
import org.hibernate.collection.spi.PersistentCollection;
import org.hibernate.engine.spi.CollectionEntry;
import org.hibernate.engine.spi.EntityEntry;
import org.hibernate.engine.spi.EntityEntryExtraState;
import org.hibernate.engine.spi.EntityKey;
import org.hibernate.engine.spi.PersistenceContext;
import org.hibernate.engine.spi.SessionImplementor;
import org.hibernate.resource.jdbc.ResourceRegistry;
import org.jspecify.annotations.Nullable;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/**
 * What a request has done that can make its session differ from the database without another
 * writer: filtered and native queries, and its own writes.
 *
 * <p>A <em>direct write</em> bypasses the session's entities: a bulk update, JDBC, or a flush of
 * another session on the same thread, as with REQUIRES_NEW.
 *
 * <p>The history comes from the SQL, since Hibernate has no event for a query or a bulk update.
 * Reading the rows again before each commit would need no history. But it would add queries to
 * unfenced transactions, and take a concurrent change under another lock for the request's own.
 */
@SuppressWarnings("serial") // Hibernate does not serialize a session's listeners
final class SessionHistory implements SessionEventListener {
  /** Hibernate enables this filter in every session of an application with {@code @TenantId}. */
  static final String TENANT_FILTER = "_tenantId";

  /** In a direct write, stands for the columns in each entity's {@code Note.savedElsewhere}. */
  private static final String ENTITY_UPDATE = "=";

  /** Only the session keeps its history alive, as one of its listeners. */
  private static final Map<Object, WeakReference<SessionHistory>> BY_SESSION =
      Collections.synchronizedMap(new WeakHashMap<>());

  /** Includes the sessions that Spring has suspended. */
  private static final ThreadLocal<List<WeakReference<SessionHistory>>> BY_THREAD =
      ThreadLocal.withInitial(ArrayList::new);

  /**
   * What is known about one entity. Hibernate's entry holds it, since a weak map would keep the
   * values of evicted entities until its next use.
   */
  static final class Note implements EntityEntryExtraState {
    /** False if the application has created the entity. */
    boolean isLoaded;

    boolean isUpdated;
    boolean isFromNativeQuery;
    Set<String> computedColumns = Set.of();

    /** The columns of this row that another session of the request has changed. */
    Set<String> savedElsewhere = Set.of();

    /** The number of the request's writes when the entity was last known to match its row. */
    long readAt;

    /** How often {@code find} has returned the entity. */
    long lookups;

    /** The values that were last read or written. Hibernate drops those of a read-only entity. */
    Object @Nullable [] state;

    /** An entry's extra states form a linked list. */
    private @Nullable EntityEntryExtraState next;

    boolean isWritten() {
      return !isLoaded || isUpdated;
    }

    @Override
    public void addExtraState(EntityEntryExtraState extra) {
      if (next == null) {
        next = extra;
      } else {
        next.addExtraState(extra);
      }
    }

    @Override
    public <T extends EntityEntryExtraState> @Nullable T getExtraState(Class<T> type) {
      if (next == null) {
        return null;
      }
      return type.isInstance(next) ? type.cast(next) : next.getExtraState(type);
    }
  }

  final SessionHooks hooks;

  private final SessionImplementor session;

  // The keys are weak, so that what the application evicts can be collected.
  private final Set<CollectionEntry> lazilyLoaded = Collections.newSetFromMap(new WeakHashMap<>());
  private final Set<CollectionEntry> flushed = Collections.newSetFromMap(new WeakHashMap<>());

  private final Set<String> filteredTables = new HashSet<>();
  private final Set<String> innerJoinedTables = new HashSet<>();

  /** For each kind of direct write, the value of {@code writeCount} after the last one. */
  private final Map<SqlText.Write, Long> directWrites = new HashMap<>();

  private final List<Consumer<String>> statementCallbacks = new ArrayList<>();

  /** The read that Hibernate is about to prepare on this thread, for this session or another. */
  private @Nullable String nextRead;

  private long writeCount;
  private boolean isInserting;
  private boolean isUpdating;
  private boolean isQueryNative;
  private SqlText query = new SqlText("");

  /** The thread that has last used the session, or null once the session is closed. */
  private volatile @Nullable Thread thread;

  int refreshes;
  long refreshedEntities;

  private SessionHistory(SessionImplementor session) {
    this.session = session;
    this.hooks = new SessionHooks(context());
  }

  static SessionHistory of(SessionImplementor session) {
    for (SessionHistory history : onThisThread()) {
      if (history.session.equals(session)) {
        return history;
      }
    }

    // An asynchronous request takes its session to another thread.
    WeakReference<SessionHistory> known = BY_SESSION.get(session);
    SessionHistory history = known == null ? null : known.get();
    if (history == null) {
      history = new SessionHistory(session);
      session.addEventListeners(history, history.hooks);
      BY_SESSION.put(session, new WeakReference<>(history));
    }

    history.thread = Thread.currentThread();
    BY_THREAD.get().add(new WeakReference<>(history));
    return history;
  }

  static List<SessionHistory> managing(@Nullable Object entity) {
    List<SessionHistory> histories = onThisThread();
    histories.removeIf(history -> entity == null || !history.context().isEntryFor(entity));
    return histories;
  }

  private static List<SessionHistory> onThisThread() {
    List<SessionHistory> histories = new ArrayList<>();

    Iterator<WeakReference<SessionHistory>> references = BY_THREAD.get().iterator();
    while (references.hasNext()) {
      SessionHistory history = references.next().get();
      if (history != null && Thread.currentThread().equals(history.thread)) {
        histories.add(history);
      } else {
        references.remove();
      }
    }
    return histories;
  }

  /** Notes a statement that Hibernate is about to run on this thread. */
  static void noteStatement(String sql) {
    onThisThread().forEach(history -> history.nextRead = null);
    if (StoredCopies.isReading()) {
      return;
    }

    SqlText text = new SqlText(sql);
    for (Object resource : TransactionSynchronizationManager.getResourceMap().values()) {
      if (JpaSession.ofResource(resource) instanceof HibernateSession bound) {
        SessionHistory history = bound.history();
        history.announce(sql, text);
        history.noteQuery(text);
      }
    }
    noteWrites(text);
  }

  /**
   * Hibernate does not say which session runs a statement, and a second one may have a connection
   * of its own. So a read counts only once this session prepares it. A write counts at once, since
   * a missed one would free its lock before the commit.
   */
  private void announce(String sql, SqlText text) {
    if (statementCallbacks.isEmpty()) {
      return;
    }

    if (text.writes().isEmpty() && !isInsideDoWork()) {
      nextRead = sql;
    } else {
      runCallbacks(sql);
    }
  }

  /**
   * A session that is opened on the connection of {@code Session.doWork} reads the transaction's
   * snapshot, but notifies none of this session's listeners. Hibernate has no event for that call.
   */
  private static boolean isInsideDoWork() {
    return StackWalker.getInstance().walk(frames -> frames.anyMatch(SessionHistory::isDoWork));
  }

  /** {@code doReturningWork} also calls a method of this name. */
  private static boolean isDoWork(StackWalker.StackFrame frame) {
    return frame.getClassName().startsWith("org.hibernate.")
        && frame.getMethodName().equals("doWork");
  }

  /** Hibernate also calls this for a session that was derived with this one's connection. */
  @Override
  public void jdbcPrepareStatementStart() {
    String sql = nextRead;
    if (sql != null) {
      nextRead = null;
      runCallbacks(sql);
    }
  }

  private void runCallbacks(String sql) {
    statementCallbacks.forEach(callback -> callback.accept(sql));
  }

  void observeStatements(Consumer<String> callback) {
    statementCallbacks.add(callback);
  }

  static void noteWrites(SqlText text) {
    List<SessionHistory> histories = onThisThread();

    // An entity's update assigns every column and shows no ID, but its event has the details.
    boolean isEntityUpdate = histories.stream().anyMatch(history -> history.isUpdating);

    for (SessionHistory history : histories) {
      if (history.isSavingEntities()) {
        history.writeCount++;
        continue;
      }

      for (SqlText.Write write : text.writes()) {
        String column = isEntityUpdate ? ENTITY_UPDATE : write.column();
        history.writeCount++;
        history.directWrites.put(new SqlText.Write(write.table(), column), history.writeCount);
      }
    }
  }

  private boolean isSavingEntities() {
    return isInserting || context().isFlushing();
  }

  private void noteQuery(SqlText text) {
    if (isSavingEntities()) {
      return;
    }

    filteredTables.addAll(hasFilters() ? text.tables() : text.filteredTables());
    innerJoinedTables.addAll(text.innerJoinedTables());

    // While a query's result is open, further statements load its eager associations.
    ResourceRegistry open =
        session.getJdbcCoordinator().getLogicalConnection().getResourceRegistry();
    if (!open.hasRegisteredResources()) {
      isQueryNative = text.isNative();
      query = text;
    }
  }

  private boolean hasFilters() {
    Set<String> enabled = session.getLoadQueryInfluencers().getEnabledFilterNames();
    return enabled.stream().anyMatch(name -> !name.equals(TENANT_FILTER));
  }

  void noteLoad(Object entity) {
    EntityEntry entry = context().getEntry(entity);

    // Spring makes a session read-only if it ends with its read-only transaction.
    boolean isNeverFenced =
        session.isDefaultReadOnly()
            && TransactionSynchronizationManager.isCurrentTransactionReadOnly();
    if (entry == null || isNeverFenced || entry.getExtraState(Note.class) != null) {
      return;
    }

    Note note = noteOf(entry);
    note.isLoaded = true;
    note.isFromNativeQuery = isQueryNative;
    note.computedColumns = query.computedColumns();
    note.readAt = writeCount;
    note.state = ManagedEntity.loadedState(session, entity, entry);
  }

  void noteLookup(Object entity) {
    noteOf(context().getEntry(entity)).lookups++;
  }

  /** An entity whose ID the database generates is inserted outside of a flush. */
  void setInserting(boolean isInserting) {
    this.isInserting = isInserting;
  }

  void beginUpdate() {
    isUpdating = true;
  }

  void noteUpdate(Object entity, Object @Nullable [] oldState, Object[] state) {
    isUpdating = false;

    EntityEntry entry = context().getEntry(entity);
    Note note = noteOf(entry);
    note.isUpdated = true;
    note.state = state;

    for (SessionHistory other : onThisThread()) {
      if (!other.equals(this)) {
        other.noteUpdateElsewhere(entry.getEntityKey(), oldState, state);
      }
    }
  }

  private void noteUpdateElsewhere(EntityKey key, Object @Nullable [] oldState, Object[] state) {
    Object entity = context().getEntity(key);
    EntityEntry entry = entity == null ? null : context().getEntry(entity);
    if (entry == null) {
      return;
    }

    Note note = noteOf(entry);
    Set<String> columns = new HashSet<>(note.savedElsewhere);
    columns.addAll(new ColumnValues(session).changedColumns(key.getPersister(), oldState, state));
    note.savedElsewhere = columns;
  }

  void noteLazyLoad(PersistentCollection<?> collection) {
    CollectionEntry entry = context().getCollectionEntry(collection);
    if (entry == null || entry.getLoadedPersister() == null) {
      return;
    }

    if (!hasFilters() || !entry.getLoadedPersister().isAffectedByEnabledFilters(session)) {
      lazilyLoaded.add(entry);
    }
    hooks.onLazyLoad(collection);
  }

  void noteCollectionWrite(Object owner, PersistentCollection<?> collection) {
    noteOf(context().getEntry(owner)).isUpdated = true;
    noteFlush(context().getCollectionEntry(collection));
  }

  void noteFlush(CollectionEntry collection) {
    flushed.add(collection);
  }

  /** A collection that returns to the session gets a new entry. */
  void noteReattachment(CollectionEntry earlier, CollectionEntry current) {
    if (lazilyLoaded.remove(earlier)) {
      lazilyLoaded.add(current);
    }
    if (flushed.remove(earlier)) {
      flushed.add(current);
    }
  }

  /** Notes that nothing that the request has done so far has made the entity differ. */
  void noteMatch(Note note) {
    note.readAt = writeCount;
    note.savedElsewhere = Set.of();
  }

  Note noteOf(EntityEntry entry) {
    Note note = entry.getExtraState(Note.class);
    if (note == null) {
      note = new Note();
      entry.addExtraState(note);
    }
    return note;
  }

  boolean wasFlushed(CollectionEntry collection) {
    return flushed.contains(collection);
  }

  boolean wasLazilyLoaded(@Nullable CollectionEntry collection) {
    return lazilyLoaded.contains(collection);
  }

  boolean mayBeFiltered(CollectionEntry collection, Set<String> tables) {
    return !lazilyLoaded.contains(collection) && !Collections.disjoint(filteredTables, tables);
  }

  boolean wasInnerJoined(CollectionEntry collection, Set<String> tables) {
    return !lazilyLoaded.contains(collection) && !Collections.disjoint(innerJoinedTables, tables);
  }

  boolean hasWrittenSince(Note note) {
    return writeCount > note.readAt;
  }

  /** Returns the columns of these tables with a direct write since the entity was read. */
  Set<String> directWritesSince(Note note, Set<String> tables) {
    Set<String> columns = new HashSet<>();

    directWrites.forEach((write, count) -> {
      boolean isAffected = tables.contains(write.table()) || write.table().equals(SqlText.ALL);
      if (isAffected && count > note.readAt) {
        columns.add(write.column());
      }
    });
    return columns;
  }

  private PersistenceContext context() {
    return session.getPersistenceContextInternal();
  }

  /** An insert or update that has failed has no closing event. */
  @Override
  public void transactionCompletion(boolean successful) {
    isInserting = false;
    isUpdating = false;
    statementCallbacks.clear();
  }

  @Override
  public void end() {
    thread = null;
    BY_SESSION.remove(session);
  }
}
