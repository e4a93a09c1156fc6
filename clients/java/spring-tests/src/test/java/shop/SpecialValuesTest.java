package shop;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;
import static shop.SmallJpaApp.withOpenInView;

import jakarta.persistence.EntityManager;
import jakarta.persistence.EntityManagerFactory;
import java.sql.SQLException;
import javax.sql.DataSource;
import javax.sql.rowset.serial.SerialBlob;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.TestInstance;
import org.springframework.dao.OptimisticLockingFailureException;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.orm.jpa.SharedEntityManagerCreator;
import shop.SmallJpaApp.Room;
import shop.SmallJpaApp.Seats;

/** A LOB or an embedded collection from before the lock loses no update. */
@TestInstance(TestInstance.Lifecycle.PER_CLASS)
class SpecialValuesTest {
  private static final String BOOK = "insert into room_guests (room_id, guests) values (0, 'Ann')";

  private final App app = SmallJpaApp.start(Scopes.class);
  private final Scopes scopes = app.bean(Scopes.class);
  private final JdbcTemplate sql = new JdbcTemplate(app.bean(DataSource.class));
  private final EntityManager entities =
      SharedEntityManagerCreator.createSharedEntityManager(app.bean(EntityManagerFactory.class));

  @BeforeEach
  void reset() {
    sql.execute("delete from room_guests");
    sql.execute("merge into room (id, visits, photo, notes) values (0, 0, X'00', 'a')");
    app.log().list.clear();
  }

  @AfterAll
  void stop() {
    app.close();
  }

  private Room room() {
    return entities.find(Room.class, 0L);
  }

  private void afterWrite(String otherWrite, Runnable method) {
    withOpenInView(
        app,
        () -> {
          room();
          sql.execute(otherWrite);
          scopes.unfenced(method);
        });
  }

  private long stored(String query) {
    return sql.queryForObject(query, Long.class);
  }

  private void appendToPhoto() {
    try {
      room().photo = new SerialBlob(new byte[(int) room().photo.length() + 1]);
    } catch (SQLException e) {
      throw new AssertionError(e);
    }
  }

  @Test
  void aLobIsReadAgain() {
    afterWrite("update room set photo = X'0000'", this::appendToPhoto);

    assertThat(stored("select length(photo) from room")).isEqualTo(3);
    assertThat(app.warnings()).isEmpty();
  }

  @Test
  void aChangeBesideALobDoesNotOverwriteIt() {
    afterWrite("update room set photo = X'0000', notes = 'abc'", () -> room().visits++);

    assertThat(stored("select length(photo) + length(notes) + visits from room")).isEqualTo(6);
  }

  @Test
  void aLobThatTheCallerHasReplacedIsSaved() {
    scopes.inTransaction(() -> {
      appendToPhoto();
      scopes.unfenced(() -> room().visits++);
    });

    assertThat(stored("select length(photo) from room")).isEqualTo(2);
  }

  @Test
  void aChangeToAnOutdatedEmbeddedCollectionFails() {
    assertThatThrownBy(() -> afterWrite(BOOK, () -> room().seats.guests.add("Bob")))
        .isInstanceOf(OptimisticLockingFailureException.class);

    assertThat(stored("select count(*) from room_guests")).isEqualTo(1);
  }

  @Test
  void replacingAnOutdatedEmbeddedCollectionFails() {
    assertThatThrownBy(() -> afterWrite(BOOK, () -> room().seats = new Seats()))
        .isInstanceOf(OptimisticLockingFailureException.class);

    assertThat(stored("select count(*) from room_guests")).isEqualTo(1);
  }

  @Test
  void aCurrentEmbeddedCollectionCanBeChanged() {
    afterWrite("update room set visits = 1", () -> room().seats.guests.add("Bob"));

    assertThat(stored("select count(*) from room_guests")).isEqualTo(1);
  }

  @Test
  void aColumnBesideAnOutdatedCollectionCanBeChanged() {
    afterWrite(BOOK, () -> room().visits++);

    assertThat(stored("select visits from room")).isEqualTo(1);
  }

  @Test
  void anEmbeddedCollectionThatIsReloadedCanBeChanged() {
    afterWrite(
        BOOK,
        () -> {
          entities.refresh(room());
          room().seats.guests.add("Bob");
        });

    assertThat(stored("select count(*) from room_guests")).isEqualTo(2);
  }
}
