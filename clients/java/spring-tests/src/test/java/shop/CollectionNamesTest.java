package shop;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import dev.leasehold.spring.CurrentLock;
import dev.leasehold.spring.Locked;
import java.nio.file.Path;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.stream.IntStream;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;
import reactor.core.publisher.Mono;

/** Collections and arrays in the name of a lock. */
class CollectionNamesTest {
  static class Stock {
    @Locked(names = "item:#{#ids}", timeout = "3m")
    public Set<String> each(Object ids) {
      return heldNames();
    }

    @Locked(names = "item:#{#ids}")
    public CompletableFuture<Set<String>> inFuture(Object ids) {
      return CompletableFuture.completedFuture(heldNames());
    }

    @Locked(names = "item:#{#ids}")
    public Mono<Set<String>> inMono(Object ids) {
      return Mono.just(heldNames());
    }

    @Locked(names = {"audit", "#{#shops}:#{#ids}"})
    public Set<String> combined(List<String> shops, List<Integer> ids) {
      return heldNames();
    }

    @Locked(names = "#{#shops}:#{#ids}")
    public Set<String> pairs(List<String> shops, List<Integer> ids) {
      return heldNames();
    }

    @Locked("item:#{#ids}")
    public Set<String> whole(Object ids) {
      return heldNames();
    }

    private static Set<String> heldNames() {
      Set<String> names = CurrentLock.hold().tokens().keySet();
      assertThat(names).allMatch(App::isHeld);
      return names;
    }
  }

  private final App app = App.start(Stock.class);
  private final Stock stock = app.bean(Stock.class);

  @AfterEach
  void stop() {
    app.close();
  }

  @Test
  void namesLocksEachElement() {
    for (Object ids :
        List.of(
            List.of(2, 1, 2),
            Set.of("1", "2"),
            new Long[] {1L, 2L},
            new int[] {2, 1},
            List.of(List.of(1), new int[] {2}))) {
      assertThat(stock.each(ids)).containsOnly("item:1", "item:2");
      assertThat(stock.inFuture(ids).join()).containsOnly("item:1", "item:2");
      assertThat(stock.inMono(ids).block()).containsOnly("item:1", "item:2");
    }

    assertThat(List.of("item:1", "item:2")).noneMatch(App::isHeld);
    assertThat(app.warnings()).isEmpty();
  }

  @Test
  void severalCollectionsLockEachCombination() {
    assertThat(stock.combined(List.of("a", "b"), List.of(1, 2)))
        .containsOnly("audit", "a:1", "a:2", "b:1", "b:2");
  }

  @Test
  void methodRunsForAnEmptyCollection() {
    assertThat(stock.combined(List.of(), List.of(1))).containsOnly("audit");
    assertThat(stock.each(List.of())).containsOnly("item:[]");
    assertThat(app.warnings()).isEmpty();
  }

  @Test
  void aCollectionInNameIsRejected() {
    for (Object ids : List.of(List.of(1, 2), Set.of(1), new long[] {2, 3})) {
      assertThatThrownBy(() -> stock.whole(ids))
          .isInstanceOf(IllegalStateException.class)
          .hasMessageContaining("use `names`");
    }
  }

  @Test
  void aMapOrAnIterableInNamesIsRejected() {
    Iterable<Integer> page = List.of(1, 2)::iterator;

    for (Object ids : List.of(Map.of(1, 5), page)) {
      assertThatThrownBy(() -> stock.each(ids))
          .isInstanceOf(IllegalStateException.class)
          .hasMessageContaining("keySet()");
    }
  }

  @Test
  void valuesThatHideNoElementsAreOneLock() {
    assertThat(stock.each(Path.of("a"))).containsOnly("item:a");
    assertThat(stock.each(Map.of())).containsOnly("item:{}");
    assertThat(stock.whole(List.of())).containsOnly("item:[]");
    assertThat(stock.whole(List.of(1, 2).toString())).containsOnly("item:[1, 2]");
    assertThat(stock.pairs(List.of("a"), List.of())).containsOnly("[a]:[]");
  }

  @Test
  void thePropertyTurnsTheRejectionIntoOneWarning() {
    try (App lenient = App.start(Stock.class, "leasehold.verify=warn")) {
      assertThat(lenient.bean(Stock.class).whole(List.of(1, 2))).containsOnly("item:[1, 2]");
      assertThat(lenient.bean(Stock.class).whole(new long[] {2, 3})).containsOnly("item:[2, 3]");

      assertThat(lenient.warnings()).singleElement().asString().contains("use `names`");
    }
  }

  @Test
  void unusableElementsAreRejected() {
    assertThatThrownBy(() -> stock.each(Arrays.asList(1, null)))
        .hasMessageContaining("an element of #{#ids} is null");
    assertThatThrownBy(() -> stock.each(List.of(new Object())))
        .hasMessageContaining("without a toString()");
    assertThatThrownBy(() -> stock.each(IntStream.range(0, 10_001).toArray()))
        .hasMessageContaining("at most 10000 locks");
  }
}
