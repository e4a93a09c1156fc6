package dev.leasehold.spring.hibernate;

import java.sql.Connection;
import java.sql.SQLException;
import java.sql.Savepoint;
import java.sql.Statement;
import java.util.Collections;
import java.util.Set;
import java.util.StringJoiner;
import java.util.WeakHashMap;
import org.hibernate.engine.spi.SessionImplementor;
import org.hibernate.persister.entity.EntityPersister;

/**
 * Finds out whether an entity can be read from its table. Applications also declare entities for
 * the results of native queries, whose table or columns do not exist.
 */
final class EntityTable {
  /** The class of SQL states for an unknown table or column, and for a missing privilege. */
  private static final String ACCESS_RULE_VIOLATION = "42";

  /** The entity types that are known to have a table. */
  private static final Set<EntityPersister> WITH_TABLE =
      Collections.synchronizedSet(Collections.newSetFromMap(new WeakHashMap<>()));

  private EntityTable() {}

  static boolean exists(SessionImplementor session, EntityPersister persister) {
    if (WITH_TABLE.contains(persister)) {
      return true;
    }

    String probe = selectNoRows(persister);
    boolean exists = session.doReturningWork(connection -> succeeds(connection, probe));
    if (exists) {
      WITH_TABLE.add(persister);
    }
    return exists;
  }

  private static String selectNoRows(EntityPersister persister) {
    String table = persister.getMappedTableDetails().getTableName();
    StringJoiner columns = new StringJoiner(", ").add("1");

    persister.forEachSelectable((index, column) -> {
      if (!column.isFormula() && table.equals(column.getContainingTableExpression())) {
        columns.add("probe." + column.getSelectionExpression());
      }
    });

    return "SELECT " + columns + " FROM " + table + " probe WHERE 1 = 0";
  }

  /**
   * Runs the query in a savepoint, since on PostgreSQL an error aborts the transaction. It uses
   * plain JDBC, since Hibernate would not commit after one of its own statements has failed.
   */
  private static boolean succeeds(Connection connection, String query) throws SQLException {
    // A method without a transaction has nothing to abort, and can have no savepoint.
    Savepoint savepoint = connection.getAutoCommit() ? null : connection.setSavepoint();

    try (Statement statement = connection.createStatement()) {
      statement.execute(query);
      if (savepoint != null) {
        connection.releaseSavepoint(savepoint);
      }
      return true;
    } catch (SQLException e) {
      if (!String.valueOf(e.getSQLState()).startsWith(ACCESS_RULE_VIOLATION)) {
        throw e;
      }
      if (savepoint != null) {
        connection.rollback(savepoint);
      }
      return false;
    }
  }
}
