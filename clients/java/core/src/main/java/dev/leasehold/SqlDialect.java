package dev.leasehold;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.IOException;
import java.io.InputStream;
import java.io.UncheckedIOException;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.Locale;
import java.util.Objects;

/**
 * The databases that can fence. Tests compare their statements with the other languages'.
 *
 * <p>A holder may write if its token is larger than the stored one, or if the row has its own token
 * and claim. For any other holder, each statement fails with the name of the table's {@code CHECK}
 * constraint, which the token 0 violates.
 */
enum SqlDialect {
  POSTGRESQL(
      """
      INSERT INTO leasehold_fence AS newest (resource, token, claim) VALUES (?, ?, ?)
      ON CONFLICT (resource) DO UPDATE SET claim = excluded.claim, token = CASE
        WHEN newest.token < excluded.token OR (newest.token = excluded.token AND newest.claim = excluded.claim) THEN excluded.token
        ELSE 0 END
      """),
  /**
   * MySQL may ignore the constraint. So for a stale holder, the product overflows, and the error
   * quotes the constraint's name, which the statement spells in hex.
   */
  MYSQL(
      """
      INSERT INTO leasehold_fence (resource, token, claim) VALUES (?, ?, ?)
      ON DUPLICATE KEY UPDATE
        token = IF(token < VALUES(token) OR (token = VALUES(token) AND claim = VALUES(claim)), VALUES(token),
          LENGTH(CONCAT(_ascii X'615f6e657765725f686f6c6465725f6861735f7772697474656e', token))
            * 9223372036854775807),
        claim = VALUES(claim)
      """),
  /** With the cast, it also works on the table of MySQL's migration. */
  H2(
      """
      MERGE INTO leasehold_fence AS newest
      USING (VALUES (CAST(? AS varchar), CAST(? AS bigint), CAST(? AS varchar))) AS writer (resource, token, claim)
      ON CAST(newest.resource AS varchar) = writer.resource
      WHEN NOT MATCHED THEN INSERT (resource, token, claim) VALUES (writer.resource, writer.token, writer.claim)
      WHEN MATCHED THEN UPDATE SET claim = writer.claim, token = CASE
        WHEN newest.token < writer.token OR (newest.token = writer.token AND newest.claim = writer.claim) THEN writer.token
        ELSE 0 END
      """);

  /**
   * Locks a row without changing it. A new row gets the token before the writer's, so that the
   * write itself changes it. Its parameters are the resource, that token and the claim.
   */
  static final String MYSQL_LOCK_ROW =
      """
      INSERT INTO leasehold_fence (resource, token, claim) VALUES (?, ?, ?)
      ON DUPLICATE KEY UPDATE token = token
      """;

  /**
   * Fails if the transaction's snapshot, which the inner query reads, lacks the commit of an
   * earlier holder. The product then overflows, and the error quotes {@code
   * leasehold_old_snapshot}. A stale holder passes, and its write fails. Its parameters are the
   * resource, token and resource.
   */
  static final String MYSQL_SNAPSHOT_CHECK =
      """
      SELECT LENGTH(CONCAT(_ascii X'6c65617365686f6c645f6f6c645f736e617073686f74', newest.token))
        * (COALESCE((SELECT seen.token FROM leasehold_fence AS seen WHERE seen.resource = ?), 0) <> newest.token AND newest.token <= ?)
        * 9223372036854775807
      FROM leasehold_fence AS newest WHERE newest.resource = ? FOR UPDATE
      """;

  /** Fails if a newer holder has written. Its parameters are the resource, token and claim. */
  final String write;

  SqlDialect(String write) {
    this.write = write;
  }

  static SqlDialect of(Connection connection) throws SQLException {
    String product = connection.getMetaData().getDatabaseProductName();

    return switch (product) {
      case "PostgreSQL" -> POSTGRESQL;
      case "MySQL", "MariaDB" -> MYSQL;
      case "H2" -> H2;
      default ->
          throw new UnsupportedRequestException(
              "a fence needs PostgreSQL, MySQL, MariaDB or H2, but the database is " + product);
    };
  }

  /** Returns the path of the resource that creates the table. */
  String schemaFile() {
    return "dev/leasehold/schema-" + name().toLowerCase(Locale.ROOT) + ".sql";
  }

  String readSchema() {
    try (InputStream file = SqlDialect.class.getResourceAsStream("/" + schemaFile())) {
      return new String(Objects.requireNonNull(file, schemaFile()).readAllBytes(), UTF_8);
    } catch (IOException e) {
      throw new UncheckedIOException(e);
    }
  }
}
