//! The rules for Rust code that no lint of Clippy fits.
//!
//! `cargo xtask tidy` applies them to the facts that `source` has collected about one file. They
//! limit a file's length, forbid inline SQL or Lua, and keep clocks and threads in the
//! library's `runtime`. The *pure* crates, core and wire, may have neither I/O nor async code.

use super::Violation;
use super::source::Source;

const MAX_LINES: usize = 1000;
const SOFT_MAX_LINES: usize = 500;

/// In the library, only `runtime` may use these paths. Clippy's `disallowed-methods` would also apply
/// to the library's tests.
const RUNTIME_ONLY_PATHS: &str = "std::time::Instant std::time::SystemTime std::thread::spawn \
    std::thread::sleep std::thread::Builder std::thread::scope std::thread::* tokio::time \
    tokio::spawn tokio::task::spawn tokio::task::spawn_blocking tokio::task::spawn_local \
    tokio::runtime::Builder tokio::runtime::Runtime getrandom rustix::time rustix::thread rustix::rand";

/// The paths that `leasehold-wire` must not use. `leasehold-core` has no `std` at all.
const IMPURE_PATHS: &str = "std::net std::fs std::env std::process std::thread std::io \
    std::time::Instant std::time::SystemTime";

/// A statement with these keywords belongs in its own file if it has parameters or a condition.
const SQL: [&str; 6] = [
    "SELECT ",
    "INSERT INTO ",
    "INSERT OR ",
    "UPDATE OR ",
    "DELETE FROM ",
    "CREATE TABLE ",
];

pub fn check(source: &Source) -> Vec<Violation> {
    let mut violations = Vec::new();
    let mut report = |line: usize, message: &str, fix: &str| {
        violations.push(Violation::new(&source.path, line, message, fix));
    };
    let is_in = |name: &str| source.path.starts_with(&format!("crates/{name}"));
    let is_core = is_in("leasehold-core/");
    let is_library = is_in("leasehold/");
    let is_pure = is_core || is_in("leasehold-wire/");
    if source.lines > MAX_LINES {
        report(
            1,
            &format!("{} lines of code, at most {MAX_LINES}", source.lines),
            "split the file",
        );
    }
    // The empty name matches everything under `crates/`.
    if is_in("") {
        for (line, text) in &source.strings {
            let has_input = text.contains('?') || text.contains(" WHERE ");
            if text.contains("redis.call(")
                || (has_input && SQL.iter().any(|keyword| text.contains(keyword)))
            {
                report(
                    *line,
                    "SQL or Lua inside Rust",
                    "move it to a file, and use `include_str!`",
                );
            }
            if (is_library || is_pure) && text.starts_with("../") {
                report(
                    *line,
                    "a file outside this crate",
                    "a package contains only its own files",
                );
            }
        }
    }
    if is_library {
        for (line, name) in &source.undocumented_futures {
            report(
                *line,
                &format!("`{name}` lacks `# Cancel safety`"),
                "say what dropping it does",
            );
        }
    }
    for (line, path) in &source.paths {
        if is_library && !is_in("leasehold/src/runtime/") && is_under(path, RUNTIME_ONLY_PATHS) {
            report(
                *line,
                &format!("`{path}` outside `runtime`"),
                "use the `Runtime` that you are given",
            );
        }
        if is_pure && is_under(path, if is_core { "std" } else { IMPURE_PATHS }) {
            report(
                *line,
                &format!("`{path}` in a pure crate"),
                "take the value as an argument",
            );
        }
    }
    if is_pure {
        for line in &source.async_lines {
            report(*line, "async in a pure crate", "move it to the driver");
        }
    }
    violations
}

/// Returns advice for a file that is longer than recommended, but within the hard limit.
pub fn soft_limit_note(Source { path, lines, .. }: &Source) -> Option<String> {
    let is_over = (SOFT_MAX_LINES + 1..=MAX_LINES).contains(lines);
    is_over.then(|| {
        format!("{path} has {lines} lines of code without tests, aim for {SOFT_MAX_LINES}")
    })
}

/// Returns true if `path` is one of the space-separated `prefixes`, or an item inside one.
fn is_under(path: &str, prefixes: &str) -> bool {
    let mut suffixes = prefixes
        .split(' ')
        .filter_map(|prefix| path.strip_prefix(prefix));
    suffixes.any(|rest| rest.is_empty() || rest.starts_with("::"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tree::TextFile;

    fn count(path: &str, text: &str) -> usize {
        check(&Source::parse(&TextFile::new(format!("crates/{path}"), text)).unwrap()).len()
    }

    #[test]
    fn rules_apply_to_shipped_code_but_not_tests() {
        for (name, text) in [
            (
                "leasehold",
                "fn a() { format!(\"{:?}\", tokio::spawn(b)); }",
            ),
            (
                "leasehold",
                "const A: &str = \"SELECT 1 FROM a WHERE b = ?1\";",
            ),
            ("leasehold", "const A: &str = \"return redis.call('GET')\";"),
            (
                "leasehold",
                "const A: &str = include_str!(\"../../../README.md\");",
            ),
            ("leasehold", "impl A { pub async fn a() {} }"),
            ("leasehold", "use std::time::{Duration, Instant};"),
            ("leasehold", "fn a() { tokio::spawn(b); }"),
            ("leasehold", &"a!();\n".repeat(MAX_LINES + 1)),
            ("leasehold-core", "use std::collections::BTreeMap;"),
            ("leasehold-wire", "use std::fs;"),
            ("leasehold-wire", "async fn a() {}"),
        ] {
            let path = format!("{name}/src/a.rs");

            assert_eq!(count(&path, text), 1, "{text}");
            assert_eq!(
                count(&path, &format!("#[cfg(test)]\nmod tests {{\n{text}\n}}")),
                0,
                "{text}"
            );
        }
    }

    #[test]
    fn similar_code_is_accepted() {
        for text in [
            "/// tokio::spawn(b);\nfn a() {}",
            "const A: &str = \"SELECT count(*) FROM a\";",
            "/// # Cancel safety\npub async fn a() {}\npub(crate) async fn b() {}",
            "use std::time::Duration;",
            &"// A reason.\na!();\n\n".repeat(MAX_LINES),
        ] {
            assert_eq!(count("leasehold/src/a.rs", text), 0, "{text}");
        }
        assert_eq!(
            count("leasehold/src/runtime/a.rs", "use std::time::Instant;"),
            0
        );
    }
}
