//! Checks that Lua and SQL files start with a header that describes their input and output.
//!
//! This check of `cargo xtask tidy` only looks for certain words in the leading comment, in any
//! letter case. A SQL statement counts as having parameters if it contains a `?`.

use super::Violation;
use crate::tree::TextFile;

/// The headings that a Lua header needs besides its purpose, each with its accepted wordings.
const LUA_HEADER: [&[&str]; 4] = [&["keys"], &["argv"], &["returns"], &["complexity", "o("]];

/// The heading that the header of a SQL statement with parameters needs besides its purpose.
const SQL_HEADER: [&[&str]; 1] = [&["params", "parameters", "arguments"]];

/// These words mark a file as a fragment, which is joined with other files to form a script. Its
/// header needs no headings.
const FRAGMENT_MARKERS: [&str; 4] = ["fragment", "half", "put in front", "put behind"];

pub fn check(file: &TextFile) -> Vec<Violation> {
    let header = parse_header(&file.text);
    let mentions = |words: &[&str]| {
        words
            .iter()
            .any(|word| header.to_lowercase().contains(word))
    };
    let headings: &[&[&str]] = match file.path.rsplit('.').next() {
        Some("lua") if mentions(&FRAGMENT_MARKERS) => &[],
        Some("lua") => &LUA_HEADER,
        Some("sql")
            if file
                .text
                .lines()
                .any(|line| !line.starts_with("--") && line.contains('?')) =>
        {
            &SQL_HEADER
        }
        Some("sql") => &[],
        _ => return Vec::new(),
    };
    let mut violations = Vec::new();
    let mut report =
        |message: &str, fix: &str| violations.push(Violation::new(&file.path, 1, message, fix));
    if header.trim().is_empty() {
        report(
            "no header",
            "begin with a one-sentence comment on what it does",
        );
    }
    for heading in headings.iter().filter(|words| !mentions(words)) {
        let message = format!("the header lacks `{}`", heading[0]);
        report(&message, "add it, with `none` if it does not apply");
    }
    violations
}

/// Returns the comment at the start of the file, after any `#!` line and empty lines.
fn parse_header(text: &str) -> String {
    let lines = text
        .lines()
        .skip_while(|line| line.starts_with("#!") || line.trim().is_empty());
    lines
        .map_while(|line| line.strip_prefix("--"))
        .collect::<Vec<_>>()
        .join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    const VALID: &str = "#!lua\n-- Releases a hold.\n-- KEYS: 1 the record\n-- ARGV: 1 the claim\n-- Returns: 1 or 0\n-- Complexity: O(1)\nreturn 1\n";

    fn lint(path: &str, text: &str) -> Vec<String> {
        check(&TextFile::new(path, text))
            .into_iter()
            .map(|violation| violation.message)
            .collect()
    }

    #[test]
    fn lua_header_needs_every_heading() {
        assert!(lint("a.lua", VALID).is_empty());
        for heading in LUA_HEADER {
            let says = |line: &&str| {
                heading
                    .iter()
                    .any(|word| line.to_lowercase().contains(word))
            };
            let without = VALID
                .lines()
                .filter(|line| !says(line))
                .collect::<Vec<_>>()
                .join("\n");
            assert_eq!(lint("a.lua", &without).len(), 1, "{heading:?}");
        }
        assert_eq!(lint("a.lua", "return 1\n").len(), 5);
    }

    #[test]
    fn heading_below_header_does_not_count() {
        assert!(!lint("a.lua", &VALID.replace("-- ARGV", "local x\n-- ARGV")).is_empty());
    }

    #[test]
    fn lua_fragment_needs_no_headings() {
        assert!(
            lint(
                "a.lua",
                "\n-- claim.lua, its second half: the decision.\nlocal x\n"
            )
            .is_empty()
        );
        assert_eq!(lint("a.lua", "\n-- The decision.\nlocal x\n").len(), 4);
    }

    #[test]
    fn sql_header_needs_purpose_and_parameters() {
        assert!(
            lint(
                "a.sql",
                "-- Ends a hold.\n-- Params: ?1 the claim\nDELETE FROM a;\n"
            )
            .is_empty()
        );
        assert_eq!(lint("a.sql", "DELETE FROM a WHERE b = ?1;\n").len(), 2);
        assert_eq!(
            lint("a.sql", "-- Ends a hold.\nDELETE FROM a WHERE b = ?1;\n").len(),
            1
        );
        assert!(lint("a.sql", "-- Ends all holds.\nDELETE FROM a;\n").is_empty());
        assert!(lint("a.rs", "fn a() {}").is_empty());
    }
}
