package dev.leasehold.spring.hibernate;

import java.util.ArrayList;
import java.util.Collection;
import java.util.List;
import java.util.Map;
import org.hibernate.FlushMode;
import org.hibernate.Hibernate;
import org.hibernate.collection.spi.PersistentCollection;
import org.hibernate.engine.spi.CollectionEntry;
import org.hibernate.engine.spi.PersistenceContext;
import org.hibernate.persister.collection.CollectionPersister;
import org.jspecify.annotations.Nullable;

/**
 * Replaces a collection that the request has filtered or written, for one locked method.
 *
 * <p>The method gets an unloaded collection, as in a new session, so it sees the stored members or
 * the result of its own fetch join. Afterwards the caller, which may be iterating over its own
 * collection, gets that back with the method's additions and removals.
 */
final class StandIn {
  private final SessionRefresh refresh;
  private final PersistenceContext context;
  private final ManagedEntity owner;
  private final int property;
  private final CollectionPersister role;
  private final CollectionRows rows;

  /** The session's collection from before the fence. */
  private final PersistentCollection<?> own;

  private final CollectionEntry ownEntry;

  /** The caller's collection. It is {@code own}, unless the caller has assigned another. */
  private final @Nullable Object original;

  private final PersistentCollection<?> stored;
  private final PersistentCollection<?> replacement;

  /** Whether a change to the replacement has reached a flush. */
  private boolean isChanged;

  /** Whether a lazy load would give the work other members than it may expect. */
  private boolean rejectsLazyLoad;

  private boolean isLoadingForFlush;

  private StandIn(
      SessionRefresh refresh,
      ManagedEntity owner,
      int property,
      PersistentCollection<?> own,
      PersistentCollection<?> stored) {
    this.refresh = refresh;
    this.context = refresh.context;
    this.owner = owner;
    this.property = property;
    this.own = own;
    this.ownEntry = context.getCollectionEntry(own);
    this.role = ownEntry.getLoadedPersister();
    this.rows = new CollectionRows(refresh.session, role);
    this.original = owner.valueOf(property);
    this.stored = stored;
    this.replacement = owner.replaceCollection(property, own);
  }

  static StandIn install(
      SessionRefresh refresh,
      ManagedEntity owner,
      int property,
      PersistentCollection<?> own,
      PersistentCollection<?> stored) {
    StandIn standIn = new StandIn(refresh, owner, property, own, stored);
    owner.keepsDifference = true;

    standIn.excludeFromBatches();
    standIn.takeUnflushedChanges();
    refresh.hooks.add(standIn, standIn.replacement);
    return standIn;
  }

  /**
   * Without a refresh, the method would have seen its caller's members, and it may rely on that.
   */
  void adviseIfFullyLoaded() {
    if (refresh.history.wasLazilyLoaded(context.getCollectionEntry(replacement))) {
      refresh.advice.accept(
          ("has loaded all members of %s, although an earlier query of the request may have"
                  + " filtered them: if the method needs that filter, repeat the query inside it")
              .formatted(role.getRole()));
    }
  }

  /** The work may be meant for the filtered members, and must not silently get all of them. */
  void rejectLazyLoad() {
    rejectsLazyLoad = true;

    // The caller's unflushed change has loaded it, so a later use cannot be noticed.
    if (replacement.wasInitialized()) {
      refresh.oldData.add(Doubt.FILTERED_BY_HAND.about(role.getRole()));
    }
  }

  void onLazyLoad() {
    if (rejectsLazyLoad && !isLoadingForFlush) {
      refresh.lateDoubts.accept(Doubt.FILTERED_BY_HAND.about(role.getRole()));
    }
  }

  boolean awaitsFlush() {
    return rows.isModified(replacement) || (!isReassigned() && rows.isModified(own));
  }

  /** Loading another owner's collection must not fill this one ahead of the method's query. */
  private void excludeFromBatches() {
    context
        .getBatchFetchQueue()
        .removeBatchLoadableCollection(context.getCollectionEntry(replacement));
  }

  private void takeUnflushedChanges() {
    if (isReassigned()) {
      // Assigning an inverse collection stores nothing, except for new members by a cascade.
      List<?> members = original instanceof Collection<?> all ? new ArrayList<>(all) : List.of();
      List<?> known = members.stream().filter(context::isEntryFor).toList();
      rows.copyChanges(known, members, replacement);
    } else if (rows.isModified(own)) {
      rows.copyChanges(rows.snapshotMembers(own), (Collection<?>) own, replacement);
      markOwnSaved();
    }
  }

  @SuppressWarnings("ReferenceEquality")
  private boolean isReassigned() {
    return original != own;
  }

  void noteChanges() {
    if (context.getCollectionEntry(replacement) == null) {
      return;
    }
    if (!isReassigned() && rows.isModified(own)) {
      throw ManagedEntity.conflict(role.getRole());
    }

    if (rows.isModified(replacement)) {
      // Hibernate adds to some collections without loading them.
      isLoadingForFlush = true;
      Hibernate.initialize(replacement);
      isChanged = true;
    }
  }

  void giveBack() {
    if (mustStay()) {
      owner.rejectFlushIf(() -> rows.isModified(own), role.getRole());
      return;
    }

    if (isChanged && !isReassigned()) {
      rows.copyChanges((Collection<?>) stored, (Collection<?>) replacement, own);
      markOwnSaved();
    }
    owner.persister.setValue(owner.instance, property, original);

    // After an assignment, the next flush drops the replacement as it would have dropped `own`.
    if (!isReassigned()) {
      retireReplacement();
      reattachOwn();
    }
  }

  /** Returns whether the caller's collection cannot take the transaction's changes. */
  private boolean mustStay() {
    boolean isUnsaved =
        replacement.isDirty() && refresh.session.getHibernateFlushMode() == FlushMode.MANUAL;
    boolean canCopy = !isReassigned() && rows.canCopyChanges(own);

    return !owner.hasValue(property, replacement) || isUnsaved || (isChanged && !canCopy);
  }

  /** The method may have returned the replacement, so it must stay readable without a session. */
  @SuppressWarnings("unchecked")
  private void retireReplacement() {
    owner.discard(replacement);

    if (!replacement.wasInitialized()) {
      replacement.initializeEmptyCollection(role);
      if (own instanceof Map<?, ?> map) {
        ((Map<Object, Object>) replacement).putAll(map);
      } else {
        ((Collection<Object>) replacement).addAll((Collection<?>) own);
      }
      replacement.clearDirty();
    }
    owner.rejectFlushIf(replacement::isDirty, role.getRole());
  }

  private void reattachOwn() {
    if (!context.isEntryFor(owner.instance)) {
      return;
    }

    owner.setLoadedValue(property, own);
    own.setCurrentSession(refresh.session);
    context.addInitializedDetachedCollection(role, own);

    refresh.history.noteReattachment(ownEntry, context.getCollectionEntry(own));
  }

  /** The replacement saves the changes, so Hibernate must not save them again. */
  private void markOwnSaved() {
    own.setSnapshot(own.getKey(), role.getRole(), own.getSnapshot(role));
    own.clearDirty();
    refresh.history.noteFlush(ownEntry);
  }
}
