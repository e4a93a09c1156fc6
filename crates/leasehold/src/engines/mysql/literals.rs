//! Fills the templates of a script, which cannot have parameters.

use crate::engines::record::support::batch_statement::Statement;
use mysql_async::Value;
use std::fmt::Display;

/// Strips the comments from a statement, and substitutes its placeholders.
pub(super) fn fill(template: &str, values: &[(&str, &str)]) -> String {
    let mut sql: String = template
        .split_inclusive('\n')
        .filter(|line| !line.starts_with("--"))
        .collect();

    for (placeholder, value) in values {
        sql = sql.replace(placeholder, value);
    }
    sql
}

pub(super) fn name_list(statements: &[&Statement]) -> String {
    literals(statements.iter().map(|statement| statement.name.as_str()))
}

pub(super) fn literals<'a>(texts: impl Iterator<Item = &'a str>) -> String {
    texts.map(literal).collect::<Vec<_>>().join(",")
}

/// Encodes a user's text in hex, which needs no escaping.
pub(super) fn literal(text: &str) -> String {
    let digit = |nibble: u8| char::from(b"0123456789abcdef"[usize::from(nibble)]);
    let mut literal = String::with_capacity(2 * text.len() + 3);
    literal.push_str("X'");
    for byte in text.bytes() {
        literal.extend([digit(byte >> 4), digit(byte & 15)]);
    }
    literal + "'"
}

/// Encloses each value of SQL that may become either a script or a prepared statement.
const VALUE_MARK: char = '`';

/// A text for [`inline_values`] or [`bind_values`].
pub(super) fn text(value: &str) -> String {
    format!("{VALUE_MARK}{}{VALUE_MARK}", literal(value))
}

/// An integer for [`inline_values`] or [`bind_values`].
pub(super) fn integer(value: impl Display) -> String {
    format!("{VALUE_MARK}{value}{VALUE_MARK}")
}

pub(super) fn inline_values(sql: &str) -> String {
    sql.replace(VALUE_MARK, "")
}

/// Returns the statement with placeholders, and their values.
pub(super) fn bind_values(sql: &str) -> (String, Vec<Value>) {
    let mut statement = String::new();
    let mut values = Vec::new();

    for (index, part) in sql.split(VALUE_MARK).enumerate() {
        if index.is_multiple_of(2) {
            statement += part;
        } else if let Some(digits) = part.strip_prefix("X'") {
            statement += "UNHEX(?)";
            values.push(digits.trim_end_matches('\'').into());
        } else {
            statement += "CAST(? AS SIGNED)";
            values.push(part.into());
        }
    }
    (statement, values)
}
