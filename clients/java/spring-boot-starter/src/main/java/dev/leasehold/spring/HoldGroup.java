package dev.leasehold.spring;

import dev.leasehold.Hold;
import dev.leasehold.LockLostException;
import java.time.Duration;
import java.util.Comparator;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.function.Consumer;

/** The locks of one {@link Locked} method, which may come from several holds, as one hold. */
record HoldGroup(List<String> names, List<Hold> members) implements Hold {
  /** Returns a hold for the names. For each of them, one of the candidates must have the lock. */
  static Hold of(List<String> names, List<Hold> candidates) {
    Map<String, Hold> byName = byName(candidates);
    List<Hold> members =
        names.stream().map(name -> Objects.requireNonNull(byName.get(name))).distinct().toList();

    boolean isWhole = members.size() == 1 && members.get(0).name().equals(names.get(0));
    return isWhole ? members.get(0) : new HoldGroup(names, members);
  }

  /** Returns the names whose lock none of the holds has. */
  static List<String> missing(List<String> names, List<Hold> holds) {
    Map<String, Hold> byName = byName(holds);
    return names.stream().filter(name -> !byName.containsKey(name)).toList();
  }

  /** Returns the first hold of each lock. */
  static Map<String, Hold> byName(List<Hold> holds) {
    Map<String, Hold> byName = new HashMap<>();
    for (Hold hold : holds) {
      byName.putIfAbsent(hold.name(), hold);
      hold.tokens().keySet().forEach(name -> byName.putIfAbsent(name, hold));
    }
    return byName;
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
  public Map<String, Long> tokens() {
    Map<String, Long> tokens = new HashMap<>();
    members.forEach(member -> tokens.putAll(member.tokens()));
    tokens.keySet().retainAll(Set.copyOf(names));
    return Map.copyOf(tokens);
  }

  @Override
  public boolean isHeld() {
    return members.stream().allMatch(Hold::isHeld);
  }

  @Override
  public Duration remaining() {
    return members.stream().map(Hold::remaining).min(Comparator.naturalOrder()).orElseThrow();
  }

  @Override
  public void check() {
    members.forEach(Hold::check);
  }

  @Override
  public void onLost(Consumer<? super LockLostException> callback) {
    AtomicBoolean isReported = new AtomicBoolean();
    for (Hold member : members) {
      member.onLost(
          loss -> {
            if (!isReported.getAndSet(true)) {
              callback.accept(loss);
            }
          });
    }
  }

  @Override
  public void extend(Duration lease) {
    members.forEach(member -> member.extend(lease));
  }

  @Override
  public void setMinHold(Duration minHold) {
    members.forEach(member -> member.setMinHold(minHold));
  }

  @Override
  public void letExpire() {
    throw notTheOwner();
  }

  @Override
  public String detach(Duration ttl) {
    throw notTheOwner();
  }

  @Override
  public void release() {
    throw notTheOwner();
  }

  @Override
  public CompletableFuture<Void> releaseAsync() {
    throw notTheOwner();
  }

  private IllegalStateException notTheOwner() {
    return new IllegalStateException("the @Locked method releases " + names + " when it ends");
  }
}
