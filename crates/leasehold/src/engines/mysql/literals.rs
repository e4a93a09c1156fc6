//! Fills the templates of a script, which cannot have parameters.

use crate::engines::record::support::batch_statement::Statement;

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
