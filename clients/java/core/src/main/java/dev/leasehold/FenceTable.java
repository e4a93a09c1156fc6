package dev.leasehold;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.sql.Connection;
import java.sql.PreparedStatement;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.Statement;
import java.util.Arrays;
import java.util.Collection;
import java.util.Comparator;
import java.util.List;
import java.util.Locale;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import org.jspecify.annotations.Nullable;

/**
 * The table {@code leasehold_fence}, in PostgreSQL, MySQL, MariaDB or H2.
 *
 * <p>It has one row per lock, with the token and the claim of the newest holder that has written.
 * The database rejects the statement of an older holder, with the name of the table's {@code CHECK}
 * constraint in its error. MySQL and MariaDB do so even if they ignore that constraint.
 */
public final class FenceTable {
  private static final String CONSTRAINT = "a_newer_holder_has_written";

  /** The SQLSTATE codes for a missing table: that of PostgreSQL, and those of MySQL and H2. */
  private static final Set<String> MISSING_TABLE_STATES =
      Set.of("42P01", "42S02", "42S03", "42S04");

  /** Returns the schemas that PostgreSQL searches, for use between a pair of quotes. */
  private static final String SEARCH_PATH =
      "SELECT array_to_string(current_schemas(false), '\" or \"')";

  /** All languages use this order, so that transactions cannot deadlock. */
  private static final Comparator<Fence> ORDER =
      Comparator.comparing(fence -> fence.name().getBytes(UTF_8), Arrays::compareUnsigned);

  /** The PostgreSQL databases in which the last fence has found the table. */
  private static final Set<String> WITH_TABLE = ConcurrentHashMap.newKeySet();

  private FenceTable() {}

  /**
   * Creates the table unless it exists. Call it once, outside of a transaction. For migrations,
   * this jar has the statements as {@code dev/leasehold/schema-DATABASE.sql}.
   */
  public static void create(Connection connection) throws SQLException {
    try (Statement statement = connection.createStatement()) {
      statement.execute(SqlDialect.of(connection).readSchema());
    }
  }

  /** Does what {@link Hold#fence} does, for the locks of any number of holds. */
  public static void write(Connection connection, Collection<Fence> fences) throws SQLException {
    SqlDialect dialect = SqlDialect.of(connection);
    if (connection.getAutoCommit()) {
      throw new InvalidRequestException(
          "a fence protects only its own transaction: call setAutoCommit(false) first");
    }

    if (dialect == SqlDialect.POSTGRESQL) {
      writeOnPostgresql(connection, fences);
      return;
    }

    try {
      write(connection, dialect, fences);
    } catch (SQLException e) {
      if (isMissingTable(e)) {
        // The drivers of MySQL report the database either as the schema or as the catalog.
        String schema = connection.getSchema();
        throw missingTable(dialect, schema == null ? connection.getCatalog() : schema, e);
      }
      throw e;
    }
  }

  /**
   * The error for a missing table names the schemas that were searched. PostgreSQL rejects every
   * query in a transaction after an error, so this asks for them beforehand, but only until a fence
   * has found the table.
   */
  private static void writeOnPostgresql(Connection connection, Collection<Fence> fences)
      throws SQLException {
    String database = connection.getMetaData().getURL();
    String schemas = WITH_TABLE.contains(database) ? null : searchPath(connection);

    try {
      write(connection, SqlDialect.POSTGRESQL, fences);
      WITH_TABLE.add(database);
    } catch (SQLException e) {
      if (isMissingTable(e)) {
        WITH_TABLE.remove(database);
        throw missingTable(SqlDialect.POSTGRESQL, schemas, e);
      }
      throw e;
    }
  }

  private static @Nullable String searchPath(Connection connection) throws SQLException {
    try (Statement statement = connection.createStatement();
        ResultSet row = statement.executeQuery(SEARCH_PATH)) {
      return row.next() ? row.getString(1) : null;
    }
  }

  private static void write(Connection connection, SqlDialect dialect, Collection<Fence> fences)
      throws SQLException {
    List<FenceRow> rows =
        fences.stream().sorted(ORDER).flatMap(fence -> FenceRow.of(fence, dialect)).toList();
    if (dialect == SqlDialect.MYSQL) {
      MysqlSnapshot.requireCurrent(connection, rows);
    }

    try (PreparedStatement statement = connection.prepareStatement(dialect.write)) {
      for (FenceRow row : rows) {
        execute(statement, row);
      }
    }
  }

  private static void execute(PreparedStatement statement, FenceRow row) throws SQLException {
    Fence fence = row.fence();
    row.setResource(statement, 1);
    statement.setLong(2, fence.token());
    statement.setString(3, fence.claim());

    try {
      statement.executeUpdate();
    } catch (SQLException e) {
      // The databases have different codes for it, but all name the constraint, in any locale.
      if (String.valueOf(e.getMessage()).toLowerCase(Locale.ROOT).contains(CONSTRAINT)) {
        throw fence.rejection(e);
      }
      throw e;
    }
  }

  private static boolean isMissingTable(SQLException error) {
    return MISSING_TABLE_STATES.contains(String.valueOf(error.getSQLState()));
  }

  private static InvalidRequestException missingTable(
      SqlDialect dialect, @Nullable String schema, SQLException cause) {
    String searched =
        schema == null || schema.isEmpty()
            ? "the connection's schema"
            : "the schema \"" + schema + "\"";

    InvalidRequestException missing =
        new InvalidRequestException(
            ("the table leasehold_fence is missing from %s: add classpath:%s to your migrations,"
                    + " call FenceTable.create, or for Spring's primary data source set"
                    + " leasehold.fence.initialize-schema=always. If it is in another schema,"
                    + " select that one for the connection, as with spring.datasource.hikari.schema")
                .formatted(searched, dialect.schemaFile()));

    missing.initCause(cause);
    return missing;
  }
}
