//! Results on stdout, as text or JSON.

use super::fault::{Fault, os_fault};
use std::io::{self, Write};

/// Writes a result to stdout. A closed pipe is not an error.
pub fn print(text: &str) -> Result<(), Fault> {
    match write_all(text) {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(os_fault(error)),
        _ => Ok(()),
    }
}

/// Writes to stdout. A closed pipe is an error.
pub fn write_all(text: &str) -> io::Result<()> {
    let mut out = io::stdout().lock();
    out.write_all(text.as_bytes()).and_then(|()| out.flush())
}

/// Writes a result to stdout: `value` for `--json`, otherwise `text`.
pub fn print_as(is_json: bool, value: &impl serde::Serialize, text: &str) -> Result<(), Fault> {
    if is_json {
        print_json(value)
    } else {
        print(text)
    }
}

/// Writes a result to stdout as JSON.
pub fn print_json(value: &impl serde::Serialize) -> Result<(), Fault> {
    print(&to_json(value))
}

/// Returns the text that `--json` prints.
pub fn to_json(value: &impl serde::Serialize) -> String {
    let json = serde_json::to_string_pretty(value).expect("strings and numbers always serialise");
    escape_c1(&json) + "\n"
}

/// Escapes the control characters that JSON leaves as they are, although terminals obey them.
pub fn escape_c1(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for c in text.chars() {
        match c {
            '\u{7f}'..='\u{9f}' => escaped += &format!("\\u{:04x}", u32::from(c)),
            _ => escaped.push(c),
        }
    }
    escaped
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_has_no_c1_character_and_keeps_its_value() {
        let value = "é\u{9b}2J\\\u{85}\u{a0}";

        let json = to_json(&value);

        assert!(!json.trim_end().contains(char::is_control), "{json}");
        assert_eq!(serde_json::from_str::<String>(&json).unwrap(), value);
    }
}
