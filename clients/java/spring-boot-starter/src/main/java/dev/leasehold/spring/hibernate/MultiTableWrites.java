package dev.leasehold.spring.hibernate;

import dev.leasehold.spring.hibernate.SqlText.Write;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.regex.Matcher;
import java.util.regex.Pattern;

/**
 * Finds the writes of MySQL's multi-table {@code UPDATE} and {@code DELETE}, in a single pass.
 *
 * <p>A table that a statement only reads must not count. A false {@link Doubt#OWN_WRITE} can leave
 * an entity with its old data and so lose an update, whereas a missed write makes it take the
 * stored data or fail with a conflict.
 */
final class MultiTableWrites {
  /** A closing quote is optional, so that no text is scanned twice. */
  private static final Pattern TOKEN =
      Pattern.compile(
          "(?s)(?<comment>(?:--(?=\\s)|#)[^\n]*+)"
              + "|'(?:[^'\\\\]++|\\\\.)*+'?"
              + "|(?:\\.\\*|[\\p{L}\\d_$.]|`[^`]*+`?|\"[^\"]*+\"?)++"
              + "|\\S");

  private static final Set<String> MODIFIERS = Set.of("low_priority", "quick", "ignore", "only");
  private static final Set<String> SEPARATORS = Set.of(",", "join", "straight_join");
  private static final Set<String> SUBQUERY_STARTS = Set.of("select", "with", "values", "table");
  private static final Set<String> LIST_ENDS =
      Set.of("", ";", "set", "from", "where", "order", "returning");

  private final Set<Write> writes = new HashSet<>();
  private final StringBuilder remainder = new StringBuilder();
  private final Matcher tokens;

  /** The current token, which is empty at the end of the text. */
  private String token = "";

  private int tokenStart;

  /** The names in a comma-separated list or a join, and the name that each alias stands for. */
  private static final class NameList {
    final List<String> names = new ArrayList<>();
    final Map<String, String> byAlias = new HashMap<>();
    boolean hasSeparator;

    /** It is empty if the list starts with a subquery. */
    String first = "";

    Write writeTo(String table, String column) {
      return new Write(table.equals(first) ? table : SqlText.joined(table), column);
    }
  }

  /** The text must be in lower case, without block comments. */
  MultiTableWrites(String text) {
    tokens = TOKEN.matcher(text);
    advance();

    int copied = 0;
    while (!token.isEmpty()) {
      int start = tokenStart;
      List<Write> found = readStatement();
      if (!found.isEmpty()) {
        writes.addAll(found);
        remainder.append(text, copied, start);
        copied = tokenStart;
      }
    }
    remainder.append(text, copied, text.length());
  }

  Set<Write> writes() {
    return writes;
  }

  /** Returns the text without the clauses that {@link #writes} covers. */
  String remainder() {
    return remainder.toString();
  }

  private List<Write> readStatement() {
    if (accept("update")) {
      return readUpdate();
    }
    if (accept("delete")) {
      return readDelete();
    }

    // A statement in parentheses belongs to PostgreSQL's "with", and has a single target.
    if (accept("(")) {
      skipToClosingParenthesis();
    } else {
      advance();
    }
    return List.of();
  }

  private List<Write> readUpdate() {
    NameList tables = readList("set");
    if (!tables.hasSeparator || tables.names.isEmpty() || !accept("set")) {
      return List.of();
    }

    List<Write> found = new ArrayList<>();
    for (String name : readList("limit").names) {
      String column = SqlText.simpleName(name);
      String qualifier = name.substring(0, Math.max(0, name.lastIndexOf('.')));
      String table = tables.byAlias.get(SqlText.simpleName(qualifier));
      if (table != null) {
        found.add(tables.writeTo(table, column));
        continue;
      }

      // Any of the tables may have the column.
      for (String listed : tables.names) {
        found.add(tables.writeTo(SqlText.simpleName(listed), column));
      }
    }
    return List.copyOf(found);
  }

  /** Reads {@code delete a, b from ...} or {@code delete from a, b using ...}. */
  private List<Write> readDelete() {
    skipModifiers();
    String keyword = accept("from") ? "using" : "from";
    NameList targets = readList(keyword);
    if (!accept(keyword)) {
      return List.of();
    }

    NameList tables = readList("limit");
    List<Write> found = new ArrayList<>();
    for (String target : targets.names) {
      String name = SqlText.simpleName(target.replace(".*", ""));
      String table = tables.byAlias.get(name);
      if (table != null) {
        found.add(tables.writeTo(table, SqlText.DELETE));
      } else if (keyword.equals("using")) {
        // PostgreSQL does not repeat the target after "using".
        found.add(new Write(name, SqlText.DELETE));
      }
    }
    return List.copyOf(found);
  }

  /** Reads the name that starts each item. Only parentheses around tables are entered. */
  private NameList readList(String end) {
    NameList list = new NameList();
    boolean isItemStart = true;

    skipModifiers();
    while (!token.equals(end) && !LIST_ENDS.contains(token)) {
      if (accept("(")) {
        if (!isItemStart || SUBQUERY_STARTS.contains(token)) {
          skipToClosingParenthesis();
          isItemStart = false;
        }
      } else if (isItemStart) {
        readName(list);
        isItemStart = false;
      } else {
        isItemStart = SEPARATORS.contains(token);
        list.hasSeparator |= isItemStart;
        advance();
      }
    }
    return list;
  }

  private void readName(NameList list) {
    String name = SqlText.simpleName(token);
    list.names.add(token);
    list.byAlias.putIfAbsent(name, name);
    if (!list.hasSeparator) {
      list.first = name;
    }
    advance();

    if (accept("partition") && accept("(")) {
      skipToClosingParenthesis();
    }

    // Without an alias, this token is a keyword or punctuation, which qualifies no column.
    accept("as");
    list.byAlias.put(SqlText.simpleName(token), name);
  }

  private void skipModifiers() {
    while (MODIFIERS.contains(token)) {
      advance();
    }
  }

  private void skipToClosingParenthesis() {
    for (int depth = 1; depth > 0 && !token.isEmpty(); advance()) {
      if (token.equals("(")) {
        depth++;
      } else if (token.equals(")")) {
        depth--;
      }
    }
  }

  private boolean accept(String expected) {
    boolean isNext = token.equals(expected);
    if (isNext) {
      advance();
    }
    return isNext;
  }

  private void advance() {
    while (tokens.find()) {
      if (tokens.group("comment") == null) {
        token = tokens.group();
        tokenStart = tokens.start();
        return;
      }
    }

    token = "";
    tokenStart = tokens.regionEnd();
  }
}
