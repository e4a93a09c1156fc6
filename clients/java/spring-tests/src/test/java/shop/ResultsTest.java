package shop;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import dev.leasehold.Hold;
import dev.leasehold.spring.Locked;
import java.util.Iterator;
import java.util.List;
import java.util.Optional;
import java.util.stream.LongStream;
import java.util.stream.Stream;
import org.junit.jupiter.api.Test;
import org.springframework.scheduling.annotation.Scheduled;

/** Returned streams, and the result of a skipped job. */
class ResultsTest {
  static class Reports {
    @Locked("report")
    public <T> Stream<T> stream(Stream<T> result) {
      return result;
    }

    @Locked("report")
    public LongStream numbers(LongStream result) {
      return result;
    }

    @Locked("report")
    public <T> Iterator<T> iterator(Iterator<T> result) {
      return result;
    }

    @Scheduled(cron = "@daily")
    @Locked(name = "cleanup", minHold = "1m")
    public int deleteExpired() {
      return 7;
    }
  }

  static class OptionalStream {
    @Locked("report")
    public Optional<Stream<String>> find() {
      return Optional.empty();
    }
  }

  @Test
  void streamIsReadUnderTheLock() {
    try (App app = App.start(Reports.class)) {
      assertThat(app.bean(Reports.class).stream(Stream.of("report").map(App::isHeld)))
          .containsExactly(true);
    }
  }

  @Test
  void endlessSequenceFailsAndNamesTheProperty() {
    try (App app = App.start(Reports.class)) {
      Reports reports = app.bean(Reports.class);
      List<Runnable> calls =
          List.of(
              () -> reports.stream(Stream.generate(() -> new byte[1000])),
              () -> reports.stream(Stream.generate(() -> "row").parallel()),
              () -> reports.numbers(LongStream.range(0, Long.MAX_VALUE)),
              () -> reports.iterator(Stream.generate(() -> "row").iterator()));

      for (Runnable call : calls) {
        assertThatThrownBy(call::run).hasMessageContaining("leasehold.streams=lazy");
        assertThat(App.isHeld("report")).isFalse();
      }
    }
  }

  @Test
  void lazySequenceIsReturnedUnread() {
    try (App app =
        App.start(List.of(Reports.class, OptionalStream.class), "leasehold.streams=lazy")) {
      Reports reports = app.bean(Reports.class);
      Iterator<Integer> iterator = List.of(1).iterator();

      assertThat(reports.stream(Stream.iterate(1, n -> n + 1)).limit(2)).containsExactly(1, 2);
      assertThat(reports.iterator(iterator)).isSameAs(iterator).hasNext();
    }
  }

  @Test
  void skippedJobWithPrimitiveResultReturnsZero() throws Exception {
    try (App app = App.start(Reports.class);
        Hold hold = App.OTHER_HOST.acquire("cleanup")) {
      assertThat(app.bean(Reports.class).deleteExpired()).isZero();
    }
  }
}
