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
  void nameStaysOneLockAndWarnsOnce() {
    assertThat(stock.whole(List.of(1, 2))).containsOnly("item:[1, 2]");
    assertThat(stock.whole(new long[] {2, 3})).containsOnly("item:[2, 3]");

    assertThat(app.warnings()).singleElement().asString().contains("use `names`");
  }

  @Test
  void mapInNamesStaysOneLockAndWarns() {
    assertThat(stock.each(Path.of("a"))).containsOnly("item:a");
    assertThat(app.warnings()).isEmpty();

    assertThat(stock.each(Map.of(1, 5))).containsOnly("item:{1=5}");
    assertThat(app.warnings()).singleElement().asString().contains("keySet()");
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
