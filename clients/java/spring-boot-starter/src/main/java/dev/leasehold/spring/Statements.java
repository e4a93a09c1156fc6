package dev.leasehold.spring;

import java.util.Locale;
import java.util.regex.Pattern;

/** Classifies SQL statements by their text. In doubt, one counts as a write and as a plain read. */
final class Statements {
  private static final Pattern WRITE = Pattern.compile("(insert|update|delete|replace)\\s.*");
  private static final Pattern LOCKING_READ =
      Pattern.compile(
          "select .* (for (update|share)|lock in share mode)( nowait| skip locked| wait \\d+)?");

  /** A subquery, a second statement or a comment could hide a plain read. */
  private static final Pattern HIDDEN_READ = Pattern.compile(".\\bselect\\b|;|--|#|/\\*");

  private static final Pattern STRING_OR_COMMENT =
      Pattern.compile("(?s)'[^']*'|/\\*.*?\\*/|--[^\\n]*");
  private static final Pattern READ =
      Pattern.compile("[ (]*(select|with|values|show|set|savepoint|release|rollback)\\b");
  private static final Pattern HIDDEN_WRITE =
      Pattern.compile("[;()] ?(insert|update|delete|merge) (?!\\()");

  private Statements() {}

  /** A {@code SELECT} that writes through a function goes unnoticed. */
  static boolean mayWrite(String sql) {
    String text = normalize(STRING_OR_COMMENT.matcher(sql).replaceAll(" "));

    return !READ.matcher(text).lookingAt() || HIDDEN_WRITE.matcher(text).find();
  }

  static boolean locksAllItReads(String sql) {
    String text = normalize(sql);

    return !HIDDEN_READ.matcher(text).find()
        && (WRITE.matcher(text).matches() || LOCKING_READ.matcher(text).matches());
  }

  private static String normalize(String sql) {
    return sql.strip().toLowerCase(Locale.ROOT).replaceAll("\\s+", " ");
  }
}
