package applications;

import applications.Step.Argument;
import applications.Step.Operation;
import jakarta.persistence.CascadeType;
import jakarta.persistence.Entity;
import jakarta.persistence.EntityManager;
import jakarta.persistence.EntityManagerFactory;
import jakarta.persistence.FetchType;
import jakarta.persistence.Id;
import jakarta.persistence.LockModeType;
import jakarta.persistence.ManyToOne;
import jakarta.persistence.OneToMany;
import java.util.ArrayList;
import java.util.List;
import org.hibernate.Hibernate;
import org.hibernate.Session;
import org.springframework.orm.jpa.EntityManagerHolder;
import org.springframework.orm.jpa.SharedEntityManagerCreator;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/** The ledger of JPA. Its entities have no {@code @Version}, so only the lock protects them. */
final class JpaLedger implements Ledger {
  @Entity(name = "account")
  static class Account {
    @Id long id;
    long balance;

    @OneToMany(mappedBy = "account", cascade = CascadeType.MERGE)
    List<Invoice> invoices = new ArrayList<>();
  }

  @Entity(name = "invoice")
  static class Invoice {
    @Id long id;
    long cents;
    long payments;

    @ManyToOne(fetch = FetchType.LAZY)
    Account account;
  }

  private final EntityManagerFactory factory;
  private final EntityManager entities;

  JpaLedger(EntityManagerFactory factory) {
    this.factory = factory;
    this.entities = SharedEntityManagerCreator.createSharedEntityManager(factory);
  }

  @Override
  public Object perform(Operation operation, long account, int serial) {
    return switch (operation) {
      case READ -> find(account).balance;
      case READ_FILTERED -> describe(fetch(entities, account, " and i.cents > 10"));
      case READ_EAGERLY -> describe(fetch(entities, account, ""));
      case READ_FOR_UPDATE ->
          unproxy(entities.find(Account.class, account, LockModeType.PESSIMISTIC_WRITE)).balance;
      case DEPOSIT, EDIT -> ++find(account).balance;
      case PAY -> pay(find(account));
      case ADD_INVOICE -> addInvoice(find(account), Tables.NEW_INVOICES + serial);
      case BULK_UPDATE ->
          entities
              .createQuery("update account set balance = balance + 100 where id = :id")
              .setParameter("id", account)
              .executeUpdate();
      case FLUSH -> {
        entities.flush();
        yield "flushed";
      }
      case SAVE_ARGUMENT -> throw new AssertionError("only the interpreter knows the argument");
    };
  }

  @Override
  public void loadAll(long first, long end) {
    entities
        .createQuery("from account where id >= :first and id < :end", Account.class)
        .setParameter("first", first)
        .setParameter("end", end)
        .getResultList();
  }

  Account load(Argument argument, long account) {
    if (argument == Argument.MANAGED) {
      return find(account);
    }

    try (EntityManager other = factory.createEntityManager()) {
      return argument == Argument.DETACHED
          ? other.find(Account.class, account)
          : fetch(other, account, "");
    }
  }

  long save(Account argument) {
    argument.balance++;
    return unproxy(entities.merge(argument)).balance;
  }

  boolean hasSession() {
    return TransactionSynchronizationManager.hasResource(factory);
  }

  boolean hasEntities() {
    return TransactionSynchronizationManager.getResource(factory)
            instanceof EntityManagerHolder holder
        && holder.getEntityManager().unwrap(Session.class).getStatistics().getEntityCount() > 0;
  }

  private Account find(long account) {
    return unproxy(entities.find(Account.class, account));
  }

  private static Account unproxy(Account account) {
    return (Account) Hibernate.unproxy(account);
  }

  private static Account fetch(EntityManager session, long account, String filter) {
    String query = "from account a join fetch a.invoices i where a.id = :id" + filter;
    return unproxy(
        session.createQuery(query, Account.class).setParameter("id", account).getSingleResult());
  }

  private static String describe(Account account) {
    return account.balance
        + " "
        + account.invoices.stream().map(each -> each.id + ":" + each.payments).sorted().toList();
  }

  private static List<Long> pay(Account account) {
    List<Invoice> open = account.invoices.stream().filter(each -> each.payments == 0).toList();

    open.forEach(invoice -> invoice.payments++);
    return open.stream().map(invoice -> invoice.id).sorted().toList();
  }

  private long addInvoice(Account account, long id) {
    Invoice invoice = new Invoice();
    invoice.id = id;
    invoice.cents = 30;
    invoice.account = account;

    entities.persist(invoice);
    account.invoices.add(invoice);
    return id;
  }
}
