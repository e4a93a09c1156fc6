package applications;

import applications.Step.Operation;
import java.util.List;
import java.util.function.Function;
import java.util.function.ToIntFunction;
import org.apache.ibatis.annotations.Select;
import org.apache.ibatis.annotations.Update;

/** The ledger of JDBC and MyBatis, which run the same statements. */
record SqlLedger(Function<String, List<Long>> queries, ToIntFunction<String> updates)
    implements Ledger {
  interface Mapper {
    @Select("${sql}")
    List<Long> query(String sql);

    @Update("${sql}")
    int update(String sql);
  }

  @Override
  public Object perform(Operation operation, long account, int serial) {
    return switch (operation) {
      case READ -> balance(account);
      case READ_FILTERED ->
          query("select id from invoice where account_id = %d and cents > 10 order by id", account);
      case READ_EAGERLY ->
          query(
              "select balance + cents from account a join invoice i on account_id = a.id"
                  + " where a.id = %d order by i.id",
              account);
      case READ_FOR_UPDATE ->
          query("select balance from account where id = %d for update", account);
      case DEPOSIT ->
          update("update account set balance = %d where id = %d", balance(account) + 1, account);
      case PAY -> pay(account);
      case ADD_INVOICE ->
          update(
              "insert into invoice values (%d, %d, 30, 0)", Tables.NEW_INVOICES + serial, account);
      case BULK_UPDATE ->
          update("update account set balance = balance + 100 where id = %d", account);
      case EDIT, FLUSH, SAVE_ARGUMENT -> throw new AssertionError(operation + " needs JPA");
    };
  }

  @Override
  public void loadAll(long first, long end) {
    query("select balance from account where id >= %d and id < %d", first, end);
  }

  private long balance(long account) {
    return query("select balance from account where id = %d", account).getFirst();
  }

  private List<Long> pay(long account) {
    List<Long> open =
        query("select id from invoice where account_id = %d and payments = 0 order by id", account);

    open.forEach(id -> update("update invoice set payments = payments + 1 where id = %d", id));
    return open;
  }

  private List<Long> query(String format, Object... values) {
    return queries.apply(format.formatted(values));
  }

  private int update(String format, Object... values) {
    return updates.applyAsInt(format.formatted(values));
  }
}
