package dev.leasehold;

import static java.nio.charset.StandardCharsets.US_ASCII;
import static java.nio.charset.StandardCharsets.UTF_8;

import java.sql.PreparedStatement;
import java.sql.SQLException;
import java.util.stream.Stream;

/**
 * A row of {@code leasehold_fence} that a fence writes.
 *
 * @param isBinary whether the lock's name is passed as its UTF-8 bytes, instead of as text
 */
record FenceRow(Fence fence, boolean isBinary) {
  /**
   * On MySQL, all languages share the row of the name's UTF-8 bytes. But Connector/J sends text in
   * its {@code characterEncoding}. Unless that is UTF-8, a holder that passes the name as text, as
   * release 0.12 does, writes only a second row.
   */
  static Stream<FenceRow> of(Fence fence, SqlDialect dialect) {
    FenceRow asText = new FenceRow(fence, false);
    if (dialect != SqlDialect.MYSQL || US_ASCII.newEncoder().canEncode(fence.name())) {
      return Stream.of(asText);
    }
    return Stream.of(new FenceRow(fence, true), asText);
  }

  void setResource(PreparedStatement statement, int parameter) throws SQLException {
    if (isBinary) {
      statement.setBytes(parameter, fence.name().getBytes(UTF_8));
    } else {
      statement.setString(parameter, fence.name());
    }
  }
}
