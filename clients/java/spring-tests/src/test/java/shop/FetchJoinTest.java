package shop;

import static org.assertj.core.api.Assertions.assertThat;

import jakarta.persistence.Entity;
import jakarta.persistence.EntityManager;
import jakarta.persistence.EntityManagerFactory;
import jakarta.persistence.FetchType;
import jakarta.persistence.Id;
import jakarta.persistence.Inheritance;
import jakarta.persistence.InheritanceType;
import jakarta.persistence.ManyToOne;
import jakarta.persistence.OneToMany;
import jakarta.persistence.criteria.CriteriaBuilder;
import jakarta.persistence.criteria.CriteriaQuery;
import jakarta.persistence.criteria.Join;
import jakarta.persistence.criteria.JoinType;
import jakarta.persistence.criteria.Path;
import jakarta.persistence.criteria.Predicate;
import jakarta.persistence.criteria.Root;
import java.util.List;
import java.util.Set;
import java.util.function.Function;
import java.util.function.Supplier;
import java.util.stream.Stream;
import javax.sql.DataSource;
import org.hibernate.Hibernate;
import org.hibernate.annotations.SQLRestriction;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.TestInstance;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;
import org.springframework.context.annotation.Bean;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.orm.jpa.LocalContainerEntityManagerFactoryBean;
import org.springframework.orm.jpa.SharedEntityManagerCreator;
import org.springframework.orm.jpa.persistenceunit.PersistenceManagedTypes;
import org.springframework.test.util.ReflectionTestUtils;

/** Which of Hibernate's joins count as a filter of a collection that an argument leads to. */
@TestInstance(TestInstance.Lifecycle.PER_CLASS)
class FetchJoinTest {
  @Entity(name = "Plan")
  static class Plan {
    @Id long id;
  }

  @Entity(name = "Team")
  static class Team {
    @Id long id;
    @ManyToOne Plan plan;
    @ManyToOne Plan nextPlan;

    @OneToMany(mappedBy = "team")
    Set<Seat> seats;

    @OneToMany(mappedBy = "team")
    Set<Note> notes;

    @OneToMany(mappedBy = "team")
    Set<Room> rooms;

    @OneToMany(mappedBy = "team")
    @SQLRestriction("id > 0")
    Set<Person> people;
  }

  @Entity(name = "Person")
  static class Person {
    @Id long id;

    @ManyToOne(fetch = FetchType.LAZY)
    Team team;
  }

  @Entity(name = "Seat")
  @Inheritance(strategy = InheritanceType.SINGLE_TABLE)
  static class Seat {
    @Id long id;
    @ManyToOne Team team;
    @ManyToOne Plan plan;
  }

  @Entity(name = "GuestSeat")
  static class GuestSeat extends Seat {}

  @Entity(name = "Note")
  @Inheritance(strategy = InheritanceType.JOINED)
  static class Note {
    @Id long id;
    @ManyToOne Team team;
  }

  @Entity(name = "Alarm")
  static class Alarm extends Note {}

  @Entity(name = "Room")
  @Inheritance(strategy = InheritanceType.TABLE_PER_CLASS)
  static class Room {
    @Id long id;
    @ManyToOne Team team;
  }

  @Entity(name = "Hall")
  static class Hall extends Room {}

  static class Teams extends SmallJpaApp {
    @Bean
    @Override
    LocalContainerEntityManagerFactoryBean entityManagerFactory(DataSource source) {
      Stream<Class<?>> entities =
          Stream.of(FetchJoinTest.class.getDeclaredClasses())
              .filter(type -> type.isAnnotationPresent(Entity.class));

      var factory = super.entityManagerFactory(source);
      factory.setManagedTypes(
          PersistenceManagedTypes.of(entities.map(Class::getName).toArray(String[]::new)));
      return factory;
    }
  }

  private App app;
  private EntityManager entities;
  private JdbcTemplate otherHost;

  @BeforeAll
  void start() {
    // These tests look at the members of a call that would be rejected by default.
    app = App.start(List.of(Teams.class, Scopes.class), "leasehold.verify=warn");
    entities =
        SharedEntityManagerCreator.createSharedEntityManager(app.bean(EntityManagerFactory.class));
    otherHost = new JdbcTemplate(app.bean(DataSource.class));

    // In each collection, the member with the ID 2 is the one that a filter selects.
    otherHost.batchUpdate(
        "insert into Plan (id) values (1)",
        "insert into Team (id, plan_id, nextPlan_id) values (1, 1, 1)",
        "insert into Person (id, team_id) values (1, 1), (2, 1)",
        "insert into Seat (dtype, id, team_id, plan_id) values ('Seat', 1, 1, null), ('GuestSeat', 2, 1, 1)",
        "insert into Seat (dtype, id) values ('Seat', 4)",
        "insert into Note (id, team_id) values (1, 1), (2, 1)",
        "insert into Alarm (id) values (2)",
        "insert into Room (id, team_id) values (1, 1)",
        "insert into Hall (id, team_id) values (2, 1)");
  }

  @AfterAll
  void stop() {
    app.close();
  }

  @BeforeEach
  void removeNewMembers() {
    for (String table : List.of("Person", "Seat", "Note", "Room")) {
      otherHost.execute("delete from " + table + " where id = 3");
    }
  }

  @ParameterizedTest
  @CsvSource(
      delimiter = '|',
      textBlock =
          """
          seats  | Team t left join fetch t.seats join fetch t.plan where t.id = 1
          seats  | Team t join fetch t.plan left join fetch t.seats where t.id = 1
          seats  | Team t join fetch t.seats join fetch t.plan join t.nextPlan order by t.id
          seats  | Team t left join fetch t.seats join fetch t.plan order by abs(t.id)
          seats  | Plan p, Team t left join fetch t.seats join fetch t.plan where t.nextPlan = p
          notes  | Team t left join fetch t.notes join fetch t.plan
          people | Team t left join fetch t.people join fetch t.plan
          """)
  void aJoinFromTheRootHidesNoNewMember(String collection, String from) {
    assertMembers(() -> team(from), collection, 1L, 2L, 3L);
  }

  @ParameterizedTest
  @CsvSource(
      delimiter = '|',
      textBlock =
          """
          seats | Team t left join fetch t.seats s join fetch t.plan join s.plan
          seats | Team t left join fetch t.seats s join fetch t.plan where s.id = 2
          seats | Team t left join fetch t.seats s join Plan p on p.id = t.plan.id and s.id = 2
          seats | Team t left join fetch t.seats s join fetch t.plan, Plan p where s.plan = p
          seats | Plan p, Team t left join fetch t.seats s join fetch t.plan where s.plan = p
          seats | Seat x, Team t left join fetch t.seats s join Plan p on p.id = s.plan.id
          seats | Team t join fetch t.seats s join fetch t.plan where type(s) = GuestSeat
          """)
  void aFilterBesideSuchAJoinKeepsItsResult(String collection, String from) {
    assertMembers(() -> team(from), collection, 2L);
  }

  @ParameterizedTest
  @CsvSource({"seats, GuestSeat", "notes, Alarm", "rooms, Hall"})
  void aFetchOfOneSubclassKeepsItsResult(String collection, String subclass) {
    String query =
        "select t, treat(m as %s) from Team t join fetch t.%s m join fetch t.plan"
            .formatted(subclass, collection);

    assertMembers(
        () -> (Team) entities.createQuery(query, Object[].class).getSingleResult()[0],
        collection,
        2L);
  }

  @Test
  void aConditionOnTheFetchJoinKeepsItsResult() {
    CriteriaBuilder builder = entities.getCriteriaBuilder();

    assertMembers(() -> teamWithSeats(seat -> builder.equal(seat.get("id"), 2L)), "seats", 2L);
  }

  @Test
  void aDisjunctionOnTheFetchJoinKeepsItsResult() {
    CriteriaBuilder builder = entities.getCriteriaBuilder();
    Function<Path<?>, Predicate> condition =
        seat -> builder.or(seat.get("plan").isNotNull(), seat.get("team").isNull());

    assertMembers(() -> teamWithSeats(condition), "seats", 2L);
  }

  @Test
  void aSumOnTheFetchJoinKeepsItsResult() {
    CriteriaBuilder builder = entities.getCriteriaBuilder();
    Function<Path<?>, Predicate> condition =
        seat -> builder.equal(builder.sum(seat.<Long>get("id"), 1L), 3L);

    assertMembers(() -> teamWithSeats(condition), "seats", 2L);
  }

  @Test
  void aMethodThatTakesTheIdSeesNewMembersBesideAnUnflushedOne() {
    SmallJpaApp.withOpenInView(
        app,
        () -> {
          Team team = team("Team t left join fetch t.seats join fetch t.plan");
          team.seats.add(entities.find(Seat.class, 4L));
          otherHost.execute("insert into Seat (dtype, id, team_id) values ('Seat', 3, 1)");

          runFenced(
              team.id,
              () ->
                  assertThat(entities.find(Team.class, 1L).seats)
                      .extracting(seat -> seat.id)
                      .contains(1L, 2L, 3L));

          assertThat(team.seats).extracting(seat -> seat.id).contains(4L);
        });
  }

  /** Fetches the plan, and the seats that meet the condition. */
  private Team teamWithSeats(Function<Path<?>, Predicate> condition) {
    CriteriaQuery<Team> query = entities.getCriteriaBuilder().createQuery(Team.class);
    Root<Team> team = query.from(Team.class);
    Join<?, ?> seats = (Join<?, ?>) team.fetch("seats", JoinType.LEFT);
    seats.on(condition.apply(seats));
    team.fetch("plan");
    return entities.createQuery(query).getSingleResult();
  }

  private Team team(String from) {
    return entities.createQuery("select t from " + from, Team.class).getResultList().get(0);
  }

  /** Checks what a fenced method sees if another host adds the member 3 after the query. */
  private void assertMembers(Supplier<Team> query, String collection, Long... ids) {
    SmallJpaApp.withOpenInView(
        app,
        () -> {
          Person user = entities.find(Person.class, 1L);
          Team team = (Team) Hibernate.unproxy(query.get());
          otherHost.batchUpdate(
              "insert into Person (id, team_id) values (3, 1)",
              "insert into Seat (dtype, id, team_id) values ('Seat', 3, 1)",
              "insert into Note (id, team_id) values (3, 1)",
              "insert into Room (id, team_id) values (3, 1)");

          runFenced(
              user,
              () ->
                  assertThat((Set<?>) ReflectionTestUtils.getField(team, collection))
                      .extracting(
                          entities.getEntityManagerFactory().getPersistenceUnitUtil()
                              ::getIdentifier)
                      .containsExactlyInAnyOrder((Object[]) ids));
        });
  }

  private void runFenced(Object argument, Runnable body) {
    Scopes.BODY.set(body);
    try {
      app.bean(Scopes.class).fencedWith(argument);
    } finally {
      Scopes.BODY.remove();
    }
  }
}
