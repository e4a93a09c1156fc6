package dev.leasehold;

import static java.nio.charset.StandardCharsets.US_ASCII;
import static java.nio.charset.StandardCharsets.UTF_8;
import static org.assertj.core.api.Assertions.assertThat;
import static org.junit.jupiter.api.DynamicTest.dynamicTest;

import java.io.IOException;
import java.lang.reflect.Proxy;
import java.nio.file.Files;
import java.nio.file.Path;
import java.sql.Connection;
import java.sql.DatabaseMetaData;
import java.sql.PreparedStatement;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.util.ArrayList;
import java.util.HexFormat;
import java.util.List;
import java.util.Map;
import java.util.TreeMap;
import java.util.function.BiFunction;
import java.util.stream.Stream;
import org.jspecify.annotations.Nullable;
import org.junit.jupiter.api.DynamicTest;
import org.junit.jupiter.api.TestFactory;

/** Plays the cases of suites/conformance/fences.txt, which all clients share. */
class FenceCasesTest {
  private static final Path TABLE = Path.of("../../../suites/conformance/fences.txt");

  private record Case(String database, Fence fence, List<String> writes) {}

  @TestFactory
  Stream<DynamicTest> aFenceWritesTheSharedStatements() throws IOException {
    List<Case> cases = readCases();
    assertThat(cases).isNotEmpty();

    return cases.stream()
        .filter(each -> !each.database().equals("sqlite"))
        .map(each -> dynamicTest(each.database() + " " + each.fence().name(), () -> play(each)));
  }

  private static void play(Case played) throws SQLException {
    Recorder recorder = new Recorder(played.database().equals("mysql"), new ArrayList<>());

    FenceTable.write(recorder.connection(), List.of(played.fence()));

    assertThat(recorder.writes()).isNotEmpty().isEqualTo(played.writes());
  }

  private static List<Case> readCases() throws IOException {
    List<Case> cases = new ArrayList<>();

    // An indented line continues the one above it.
    for (String line : Files.readString(TABLE).replaceAll("\\R +", " ").split("\\R")) {
      if (line.startsWith("case ")) {
        String[] words = line.split(" ", 5);
        Fence fence = new Fence(words[4], Long.parseLong(words[2]), words[3]);
        cases.add(new Case(words[1], fence, new ArrayList<>()));
      } else if (line.startsWith("write ")) {
        String[] words = line.split(" ", 3);
        if (List.of(words[1].split(",")).contains("java")) {
          cases.getLast().writes().add(words[2]);
        }
      }
    }
    return cases;
  }

  /** Stands in for an empty database, and records each write with its parameters spelled out. */
  private record Recorder(boolean isMysql, List<String> writes) {
    Connection connection() {
      String product = isMysql ? "MySQL" : "PostgreSQL";

      return fake(
          Connection.class,
          (method, arguments) ->
              switch (method) {
                case "getMetaData" -> fake(DatabaseMetaData.class, (_, _) -> product);
                case "getAutoCommit" -> false;
                case "createStatement" -> statement("");
                case "prepareStatement" -> statement((String) arguments[0]);
                default -> throw new UnsupportedOperationException(method);
              });
    }

    private PreparedStatement statement(String sql) {
      Map<Integer, Object> parameters = new TreeMap<>();

      return fake(
          PreparedStatement.class,
          (method, arguments) ->
              switch (method) {
                case "setString", "setBytes", "setLong" ->
                    parameters.put((Integer) arguments[0], arguments[1]);
                case "executeUpdate" -> update(sql, parameters);
                case "executeQuery" -> fake(ResultSet.class, (_, _) -> false);
                case "execute", "close" -> false;
                default -> throw new UnsupportedOperationException(method);
              });
    }

    private int update(String sql, Map<Integer, Object> parameters) {
      if (!sql.equals(SqlDialect.MYSQL_LOCK_ROW)) {
        String claim = (isMysql ? "_ascii " : "") + literal(parameters.get(3));
        String values = literal(parameters.get(1)) + ", " + parameters.get(2) + ", " + claim;
        writes.add(sql.strip().replaceAll("\\s+", " ").replace("?, ?, ?", values));
      }
      return 1;
    }

    private String literal(@Nullable Object parameter) {
      if (parameter instanceof byte[] bytes) {
        return "X'" + HexFormat.of().formatHex(bytes) + "'";
      }

      // The driver of PostgreSQL always uses UTF-8. On MySQL, only ASCII has the same bytes in the
      // encodings of all connections.
      String text = String.valueOf(parameter);
      String hex = HexFormat.of().formatHex(text.getBytes(UTF_8));
      if (!isMysql) {
        return "convert_from(decode('" + hex + "', 'hex'), 'UTF8')";
      }
      return US_ASCII.newEncoder().canEncode(text) ? "X'" + hex + "'" : "'" + text + "'";
    }
  }

  private static <T> T fake(Class<T> type, BiFunction<String, Object[], @Nullable Object> calls) {
    return type.cast(
        Proxy.newProxyInstance(
            FenceCasesTest.class.getClassLoader(),
            new Class<?>[] {type},
            (_, method, arguments) -> calls.apply(method.getName(), arguments)));
  }
}
