package dev.leasehold.spring;

import dev.leasehold.Fence;
import dev.leasehold.Hold;
import dev.leasehold.LockLostException;
import dev.leasehold.LossReason;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Collections;
import java.util.Comparator;
import java.util.HashMap;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.function.Consumer;

/**
 * The locks of one {@link Locked} method, which may come from several holds, as one hold.
 *
 * <p>There can be several if the method has several names, or re-enters a lock of an outer method.
 * The {@code parts} are those holds, and {@code tokens} has only the method's own locks.
 *
 * <p>If the method has only re-entered locks, {@code isReentered} is true, and a release leaves
 * them to the outer methods.
 */
record HoldGroup(
    List<String> names, List<Hold> parts, Map<String, Long> tokens, boolean isReentered)
    implements Hold {
  /** Returns a hold for the names. For each of them, one of the candidates must have the lock. */
  static Hold of(List<String> names, List<Hold> candidates) {
    Set<String> wanted = new HashSet<>(names);
    List<Hold> parts = new ArrayList<>();
    Map<String, Long> tokens = new HashMap<>();

    for (Hold candidate : candidates) {
      int known = tokens.size();
      tokensOf(candidate, wanted).forEach(tokens::putIfAbsent);
      if (tokens.size() > known) {
        parts.add(candidate);
      }
    }
    if (tokens.size() < wanted.size()) {
      throw new IllegalStateException("not all of these locks are held: " + names);
    }

    // A single hold needs no wrapper if it also has the right name, and so the right token.
    boolean isWhole = parts.size() == 1 && parts.get(0).name().equals(names.get(0));
    return isWhole
        ? parts.get(0)
        : new HoldGroup(names, parts, Collections.unmodifiableMap(tokens), false);
  }

  /** Like {@link #of}, for a method whose locks all belong to outer methods. */
  static Hold reentered(List<String> names, List<Hold> outer) {
    Hold hold = of(names, outer);
    List<Hold> parts = hold instanceof HoldGroup group ? group.parts() : List.of(hold);
    return new HoldGroup(names, parts, hold.tokens(), true);
  }

  /** Returns the names whose lock none of the holds has. */
  static List<String> missing(List<String> names, List<Hold> holds) {
    Set<String> held = new HashSet<>(held(names, holds));
    return names.stream().filter(name -> !held.contains(name)).toList();
  }

  /** Returns the names whose lock one of the holds has. */
  static List<String> held(List<String> names, List<Hold> holds) {
    Set<String> wanted = new HashSet<>(names);
    Set<String> held = new HashSet<>();
    holds.forEach(hold -> held.addAll(tokensOf(hold, wanted).keySet()));

    return names.stream().filter(held::contains).toList();
  }

  /** Searches the smaller of the two, since a batch may re-enter each of its thousands of locks. */
  private static Map<String, Long> tokensOf(Hold hold, Set<String> wanted) {
    Map<String, Long> all = hold.tokens();
    Map<String, Long> found = new HashMap<>();

    for (String name : wanted.size() < all.size() ? wanted : all.keySet()) {
      Long token = all.get(name);
      if (token != null && wanted.contains(name)) {
        found.put(name, token);
      }
    }
    return found;
  }

  @Override
  public String name() {
    return names.get(0);
  }

  @Override
  public long token() {
    return Objects.requireNonNull(tokens().get(name()));
  }

  @Override
  public Map<String, Fence> fences() {
    Map<String, Fence> fences = new HashMap<>();
    parts.forEach(part -> part.fences().forEach(fences::putIfAbsent));

    fences.keySet().retainAll(tokens.keySet());
    return Collections.unmodifiableMap(fences);
  }

  @Override
  public boolean isHeld() {
    return parts.stream().allMatch(Hold::isHeld);
  }

  @Override
  public Duration remaining() {
    return parts.stream().map(Hold::remaining).min(Comparator.naturalOrder()).orElseThrow();
  }

  @Override
  public void check() {
    parts.forEach(Hold::check);
  }

  @Override
  public void onLost(Consumer<? super LockLostException> callback) {
    AtomicBoolean isReported = new AtomicBoolean();
    for (Hold part : parts) {
      part.onLost(loss -> {
        if (!isReported.getAndSet(true)) {
          callback.accept(loss);
        }
      });
    }
  }

  @Override
  public void extend(Duration lease) {
    parts.forEach(part -> part.extend(lease));
  }

  @Override
  public void setMinHold(Duration minHold) {
    parts.forEach(part -> part.setMinHold(minHold));
  }

  /** The parts stay held, since the methods that have acquired them release them. */
  @Override
  public void letExpire() {
    letExpireOnRelease();
  }

  /** A part that is lost or has no lease must not cost the others their cooldown. */
  @Override
  public void letExpireOnRelease() {
    List<RuntimeException> errors = new ArrayList<>();
    for (Hold part : holdsOf(new HashSet<>(names))) {
      try {
        part.letExpireOnRelease();
      } catch (RuntimeException e) {
        errors.add(e);
      }
    }

    if (!errors.isEmpty()) {
      errors.subList(1, errors.size()).forEach(errors.get(0)::addSuppressed);
      throw errors.get(0);
    }
  }

  /** A part may be an outer method's group, which has further locks. */
  private List<Hold> holdsOf(Set<String> wanted) {
    List<Hold> holds = new ArrayList<>();
    for (Hold part : parts) {
      if (part instanceof HoldGroup group) {
        holds.addAll(group.holdsOf(wanted));
      } else if (!tokensOf(part, wanted).isEmpty()) {
        holds.add(part);
      }
    }
    return holds;
  }

  @Override
  public String detach(Duration ttl) {
    throw notTheOwner();
  }

  @Override
  public void release() {
    if (!isReentered) {
      throw notTheOwner();
    }

    // Like any release, it reports a loss, and does nothing once the lock is released.
    try {
      check();
    } catch (LockLostException loss) {
      if (loss.reason() != LossReason.RELEASED) {
        throw loss;
      }
    }
  }

  @Override
  public CompletableFuture<Void> releaseAsync() {
    if (!isReentered) {
      throw notTheOwner();
    }
    return CompletableFuture.runAsync(this::release, Runnable::run);
  }

  private IllegalStateException notTheOwner() {
    return new IllegalStateException("the @Locked method releases " + names + " when it ends");
  }
}
