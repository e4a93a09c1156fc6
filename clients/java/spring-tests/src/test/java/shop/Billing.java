package shop;

import jakarta.persistence.AttributeConverter;
import jakarta.persistence.CascadeType;
import jakarta.persistence.Column;
import jakarta.persistence.Convert;
import jakarta.persistence.ElementCollection;
import jakarta.persistence.Embeddable;
import jakarta.persistence.EmbeddedId;
import jakarta.persistence.Entity;
import jakarta.persistence.FetchType;
import jakarta.persistence.GeneratedValue;
import jakarta.persistence.GenerationType;
import jakarta.persistence.Id;
import jakarta.persistence.IdClass;
import jakarta.persistence.Inheritance;
import jakarta.persistence.InheritanceType;
import jakarta.persistence.JoinColumn;
import jakarta.persistence.ManyToMany;
import jakarta.persistence.ManyToOne;
import jakarta.persistence.OneToMany;
import jakarta.persistence.OneToOne;
import jakarta.persistence.OrderBy;
import jakarta.persistence.OrderColumn;
import jakarta.persistence.PostLoad;
import jakarta.persistence.PreUpdate;
import jakarta.persistence.Transient;
import java.io.Serializable;
import java.math.BigDecimal;
import java.time.OffsetDateTime;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.Set;
import org.hibernate.annotations.ColumnDefault;
import org.hibernate.annotations.Filter;
import org.hibernate.annotations.FilterDef;
import org.hibernate.annotations.Formula;
import org.hibernate.annotations.JdbcTypeCode;
import org.hibernate.annotations.SQLRestriction;
import org.hibernate.type.SqlTypes;

/** Further entities of the {@link WebShop}, with the usual kinds of mapping. */
final class Billing {
  static final List<Class<?>> ENTITIES =
      List.of(
          Customer.class,
          Invoice.class,
          Card.class,
          Club.class,
          Memo.class,
          Reminder.class,
          Visit.class,
          Profile.class,
          Rate.class,
          Seat.class);

  /** The callbacks that Hibernate has run, for any instance. */
  static final List<String> CALLBACKS = Collections.synchronizedList(new ArrayList<>());

  private Billing() {}

  @Entity(name = "customer")
  @FilterDef(name = "due", defaultCondition = "due = true")
  static class Customer {
    @Id long id;
    long charged;
    Address address;
    @Transient long shipping;
    @Transient long credit;
    @Transient String cachedSummary;
    @Transient Object selection;

    @OneToMany(mappedBy = "customer")
    @OrderBy("id")
    @Filter(name = "due")
    List<Invoice> invoices;

    @OneToMany(mappedBy = "customer")
    Set<Visit> visits;

    @OneToMany(cascade = CascadeType.ALL)
    @JoinColumn(name = "customer_id", nullable = false)
    @OrderBy("id")
    List<Memo> memos;

    @OneToOne(mappedBy = "customer")
    Card card;

    @ManyToMany Set<Club> clubs;
    @ElementCollection Set<Address> branches;
    @ElementCollection @OrderColumn List<String> phones;
    @ElementCollection Map<String, BigDecimal> quotas;

    @PostLoad
    void setDefaults() {
      shipping = 500;
      credit = 1000 - charged;
      cachedSummary = null;
      CALLBACKS.add("loaded " + id);
    }

    @PreUpdate
    void audit() {
      CALLBACKS.add("updated " + id);
    }
  }

  /** It has no {@code equals}. */
  @Embeddable
  static class Address {
    String city;
  }

  @Entity(name = "invoice")
  @SQLRestriction("cents >= 0")
  static class Invoice {
    @Id long id;
    long cents;
    boolean due;
    @ManyToOne Customer customer;
  }

  @Entity(name = "card")
  static class Card {
    @Id long id;
    @OneToOne Customer customer;
  }

  @Entity(name = "club")
  static class Club {
    @Id long id;

    @ManyToMany(mappedBy = "clubs", fetch = FetchType.EAGER)
    Set<Customer> members;
  }

  @Entity(name = "memo")
  @Inheritance(strategy = InheritanceType.JOINED)
  static class Memo {
    @Id long id;
    int priority;
  }

  @Entity(name = "reminder")
  static class Reminder extends Memo {
    int days;
  }

  /** The database chooses, rounds or computes most of its values. */
  @Entity(name = "visit")
  static class Visit {
    @Id
    @GeneratedValue(strategy = GenerationType.IDENTITY)
    Long id;

    @ManyToOne(fetch = FetchType.LAZY)
    Customer customer;

    BigDecimal fee;
    OffsetDateTime began;

    @Column(insertable = false)
    @ColumnDefault("7")
    Integer room;

    @Formula("fee * 2")
    BigDecimal doubleFee;
  }

  /** It has no {@code equals}. */
  static class Settings {
    public String colour;
  }

  static class AsText implements AttributeConverter<Settings, String> {
    @Override
    public String convertToDatabaseColumn(Settings settings) {
      return settings.colour;
    }

    @Override
    public Settings convertToEntityAttribute(String text) {
      Settings settings = new Settings();
      settings.colour = text;
      return settings;
    }
  }

  static class Theme {
    public String colour = "red";
  }

  @Entity(name = "profile")
  static class Profile {
    @Id long id;
    long points;
    byte[] photo = {1, 2};

    @Convert(converter = AsText.class)
    Settings settings = new Settings();

    @JdbcTypeCode(SqlTypes.JSON)
    Theme theme = new Theme();

    @JdbcTypeCode(SqlTypes.JSON)
    List<Theme> earlierThemes = List.of(new Theme());

    @JdbcTypeCode(SqlTypes.JSON)
    String document;
  }

  @Entity(name = "seat")
  @IdClass(Seat.Key.class)
  static class Seat {
    record Key(int aisle, int place) implements Serializable {}

    @Id int aisle;
    @Id int place;
  }

  @Entity(name = "rate")
  static class Rate {
    @Embeddable
    record Key(String country, int tier) implements Serializable {}

    @EmbeddedId Key id;
    long cents;
  }
}
