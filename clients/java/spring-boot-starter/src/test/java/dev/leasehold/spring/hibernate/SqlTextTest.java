package dev.leasehold.spring.hibernate;

import static java.util.stream.Collectors.joining;
import static java.util.stream.Collectors.toSet;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTimeoutPreemptively;
import static org.junit.jupiter.api.DynamicTest.dynamicTest;

import java.time.Duration;
import java.util.Set;
import java.util.function.Function;
import java.util.stream.Stream;
import org.junit.jupiter.api.DynamicTest;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.TestFactory;

class SqlTextTest {
  private static final String FETCH =
      "select o1_0.id from orders o1_0 join item i1_0 on o1_0.id=i1_0.o";

  /** Each row has a statement that matches and its result, then a similar one that does not. */
  @TestFactory
  Stream<DynamicTest> eachPatternMatchesOnlyItsStatements() {
    return Stream.of(
        pattern(
            "COMMENT",
            SqlText::tables,
            "select 1 from item /* from\norders */",
            "item",
            "select 1 / 2 * 3 from item join orders",
            "item orders"),
        pattern(
            "COMMENT",
            SqlText::tables,
            "select 1\r\n  -- from orders\r\nfrom item",
            "item",
            "select '--' from item",
            "item"),
        pattern(
            "CALL",
            SqlTextTest::writes,
            "{? = CALL restock(?)}",
            "*.*",
            "update calls set do = 1",
            "calls.do"),
        pattern(
            "CALL",
            SqlTextTest::writes,
            "do $$ begin perform restock(); end $$",
            "*.*",
            "document",
            ""),
        pattern(
            "TABLE",
            SqlText::tables,
            "select 1 FROM (shop.\"Item\" i\nJOIN `orders` o)",
            "item orders",
            "select valid_from item, joined orders",
            ""),
        pattern(
            "INNER_JOIN",
            SqlText::innerJoinedTables,
            FETCH + " join tag t1_0 on t1_0.id=i1_0.tag",
            "item tag",
            FETCH + " left join tag t1_0 on t1_0.id=i1_0.tag",
            ""),
        pattern(
            "FINAL_ORDER",
            SqlText::filteredTables,
            FETCH + " where o1_0.id=? order by i1_0.id",
            "",
            FETCH + " where o1_0.id=(select 1 order by i1_0.id)",
            "item"),
        pattern(
            "KEY_JOIN",
            SqlText::filteredTables,
            FETCH + " join tag t1_0 on t1_0.id=o1_0.tag",
            "",
            FETCH + " join tag t1_0 on t1_0.id>o1_0.tag",
            "item tag"),
        pattern(
            "NARROWED_JOIN",
            SqlText::filteredTables,
            FETCH + " and i1_0.sold join tag t1_0 on t1_0.id=o1_0.tag",
            "item tag",
            FETCH + " and (i1_0.sold) join tag t1_0 on t1_0.id=o1_0.tag",
            ""),
        pattern(
            "TARGET",
            SqlTextTest::writes,
            "INSERT IGNORE INTO shop.item values (1); truncate table tag",
            "item.+ tag.-",
            "show create table last_update",
            ""),
        pattern(
            "TARGET",
            SqlTextTest::writes,
            "merge into item using tag on (true); delete from only_one",
            "item.* only_one.-",
            "values (replace('a', 'b', 'c'))",
            ""),
        pattern(
            "ASSIGNMENT",
            SqlTextTest::writes,
            "update item i set i.stock=0,\n\"Sold\" = true",
            "item.sold item.stock",
            "update item set stock = 0 where sold = true",
            "item.stock"),
        pattern(
            "COLUMN_ALIAS",
            SqlText::computedColumns,
            "select stock - 1 stock, a + b as price, max(c) c from item",
            "c price stock",
            "select stock, price from item",
            ""),
        pattern(
            "PLAIN_COLUMN",
            SqlText::computedColumns,
            "select i.stock as stock, price as price from item i",
            "",
            "select i.sold as stock, -price as price from item i",
            "price stock"),
        pattern(
            "TABLE_ALIAS",
            SqlText::filteredTables,
            FETCH + " where i1_0.sold",
            "item",
            FETCH + " where o1_0.line_1",
            ""));
  }

  private static DynamicTest pattern(
      String name,
      Function<SqlText, Set<String>> reader,
      String matching,
      String result,
      String similar,
      String similarResult) {
    return dynamicTest(
        name,
        () -> {
          assertEquals(result, sorted(reader.apply(new SqlText(matching))), matching);
          assertEquals(similarResult, sorted(reader.apply(new SqlText(similar))), similar);
        });
  }

  @TestFactory
  Stream<DynamicTest> anUpdateWritesTheTablesThatItAssigns() {
    return Stream.of(
            "update orders o join item i on i.id = o.item set i.stock = 0",
            "update orders, item set item.stock = 0 where item.id = orders.item",
            "update orders as o,item as i set i.stock=0",
            "update orders o left outer join item i using (id, shop) set i.stock = 0",
            "update orders natural join tag cross join item set item.stock = 0",
            "update low_priority ignore orders straight_join item i set i.stock = 0",
            "update (orders o, tag t) inner join (item i) on true set i.stock = 0",
            "update orders use index (a, b), item partition (p) i set i.stock = 0",
            "update orders item join item orders set orders.stock = 0",
            "update orders join `my-shop`.`Item` `set` set `set`.`stock` = 0",
            "update orders join \"shop\".\"item\" set shop.item.stock = 0",
            "UPDATE\r\n\tOrders O\r\nJOIN\r\n\tItem I ON true\r\nSET\r\n\tI.Stock = 0",
            "update orders /* , tag i */ join -- it's\n item # set\n i set -- a, b\n i.stock = 0",
            "update orders o join item i on o.note = 'it\\'s; set (' set i.stock = ', o.a = 1'",
            "update (select id, a from tag i) t join item i set i.stock = if(t.a, t.id = 1, 0)",
            "with t as (select 1) update t join item i set i.stock = 0")
        .map(sql -> writing(sql, "?item.stock"));
  }

  @TestFactory
  Stream<DynamicTest> aDeleteWritesTheTablesThatItLists() {
    return Stream.of(
            "delete o, i from tag t join orders o join item i on i.id = o.item",
            "DELETE QUICK IGNORE o.*,`i`.*\nFROM tag, shop.orders AS o, `item` i WHERE true",
            "delete shop.orders, item from tag left join (shop.orders, item) using (id)",
            "delete from o, i.* using tag t join orders o using (id) join item i")
        .map(sql -> writing(sql, "?item.- ?orders.-"));
  }

  @TestFactory
  Stream<DynamicTest> aTableThatIsOnlyReadIsNotWritten() {
    return Stream.of(
        writing("update item set stock = 0 from orders o, tag join shop on true", "item.stock"),
        writing("update item set stock = (select 1 from orders join tag)", "item.stock"),
        writing("update item i join orders o on true set i.stock = o.amount", "item.stock"),
        writing("update item, (select 1 from orders, tag) o set stock = 0", "item.stock"),
        writing("delete i from orders o join item i on i.id = o.item", "?item.-"),
        writing("delete from only item i using orders o, tag where i.id = o.item", "item.-"),
        writing(
            "delete from item where id in (select 1 from orders join tag using (id))", "item.-"),
        writing("select 1 from item, orders for update", ""));
  }

  @TestFactory
  Stream<DynamicTest> eachWriteOfAStatementIsFound() {
    return Stream.of(
        writing("update orders o, item i set o.paid = 1, i.stock = 0", "?item.stock orders.paid"),
        writing(
            "delete o, i from orders o join item i on i.id = o.item join tag t",
            "?item.- orders.-"),
        writing("update orders o join item i set stock = 0", "?item.stock orders.stock"),
        writing(
            "update tag set a = 1; update tag, item i set i.b = 2; delete from shop",
            "?item.b shop.- tag.a"),
        writing("with t as (update tag set a = 1) delete from item using t", "item.- tag.a"),
        writing(
            "with t as (delete from tag using shop) update item set a = 1 from t, shop",
            "item.a tag.-"),
        writing("delete from tag; delete i from orders, item i", "?item.- tag.-"));
  }

  private static DynamicTest writing(String sql, String expected) {
    return dynamicTest(sql, () -> assertEquals(expected, sorted(writes(new SqlText(sql))), sql));
  }

  /** A scan of the whole script for each of its statements would take many minutes. */
  @Test
  void aLongScriptIsScannedInLinearTime() {
    SqlText script = new SqlText("update item set stock = 1 where id = 1;".repeat(30_000));

    Set<SqlText.Write> writes = assertTimeoutPreemptively(Duration.ofMinutes(1), script::writes);

    assertEquals(Set.of(new SqlText.Write("item", "stock")), writes);
  }

  @TestFactory
  Stream<DynamicTest> aLongTableListIsScannedInLinearTime() {
    return Stream.of("join item i ", ", item", "(", "update a, ", "delete a, ", "\\'", "`a`.", "''")
        .map(part ->
            dynamicTest(
                part,
                () -> {
                  SqlText text =
                      new SqlText("update orders, " + part.repeat(200_000) + " set a = 1");

                  assertTimeoutPreemptively(Duration.ofMinutes(1), text::writes);
                }));
  }

  private static Set<String> writes(SqlText text) {
    return text.writes().stream()
        .map(write -> write.table() + "." + write.column())
        .collect(toSet());
  }

  private static String sorted(Set<String> names) {
    return names.stream().sorted().collect(joining(" "));
  }
}
