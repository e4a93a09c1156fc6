//! Messages to the user: one line each, on stderr, and one more for statements to be pasted.

use super::log_writer;
use super::stdout::escape_c1;

pub use log_writer::{drain, flush_before_exit, has_pending_lines};

/// Prints one line, and any statements for an administrator on a second. Ignores write errors,
/// and waits only briefly for a log that is not read.
pub fn print_message(text: impl std::fmt::Display) {
    let line = format!("leasehold: {}\n", escape_c1(&join_lines(&text.to_string())));
    log_writer::write(line);
}

/// Joins the lines of a message, but not the statements that an error of the library ends with.
fn join_lines(text: &str) -> String {
    let flatten = |text: &str| text.replace('\n', " ");
    let separator = leasehold::Error::FIX_SQL_SEPARATOR;
    match text.rsplit_once(separator) {
        Some((message, sql)) => format!("{}{separator}{}", flatten(message), flatten(sql)),
        None => flatten(text),
    }
}

/// Escapes the characters in untrusted text that move a terminal's cursor, or reorder or hide text.
pub fn printable(text: &str) -> String {
    let needs_escape = |c: char| {
        c.is_control()
            || matches!(c, '\u{61c}' | '\u{200b}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{206f}' | '\u{feff}')
    };

    let mut escaped = String::with_capacity(text.len());
    for c in text.chars() {
        if needs_escape(c) {
            escaped.extend(c.escape_debug())
        } else {
            escaped.push(c)
        }
    }
    escaped
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn message_and_statements_get_one_line_each() {
        assert_eq!(join_lines("a\nb: ERROR\nHINT"), "a b: ERROR HINT");
        assert_eq!(
            join_lines("a\nb; an administrator of the database runs:\nGRANT x;"),
            "a b; an administrator of the database runs:\nGRANT x;"
        );
    }

    #[test]
    fn only_control_characters_are_escaped() {
        assert_eq!(
            printable("a\u{1b}]0;x\u{7}\n\u{9b}2J\u{202e}b"),
            "a\\u{1b}]0;x\\u{7}\\n\\u{9b}2J\\u{202e}b"
        );
        assert_eq!(printable("größe:鎖:\"e\u{301}\""), "größe:鎖:\"e\u{301}\"");
    }
}
