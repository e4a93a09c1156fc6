//! Formats the SQL that errors show for an administrator to paste.

/// Returns the statements on one line, without their comments.
pub(crate) fn one_line(sql: &str) -> String {
    let lines = sql.lines().filter(|line| !line.starts_with("--"));
    let words = lines.flat_map(str::split_ascii_whitespace);
    words.collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sql_is_joined_inone_line_without_comments() {
        let sql = "-- The table.\nCREATE TABLE a (\n  b int\n);\n-- The rights.\nGRANT x TO y;\n";
        assert_eq!(one_line(sql), "CREATE TABLE a ( b int ); GRANT x TO y;");
    }
}
