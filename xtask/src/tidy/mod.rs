//! Checks style and architecture: reports every line that violates a rule, and how to fix it.

mod code;
mod layers;
mod manifests;
mod readmes;
mod source;
mod text;

use crate::tree::{self, TextFile};
use source::Source;
use std::fmt;
use std::path::Path;

/// A line that violates a rule.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Violation {
    pub path: String,
    pub line: usize,
    pub message: String,
    pub fix: String,
}

impl Violation {
    fn new(path: &str, line: usize, text: impl Into<String>, fix: impl Into<String>) -> Violation {
        Violation {
            path: path.into(),
            line,
            message: text.into(),
            fix: fix.into(),
        }
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}:{}: {}; {}",
            self.path, self.line, self.message, self.fix
        )
    }
}

/// The results of all checks.
#[derive(Debug, Default)]
pub struct Findings {
    pub violations: Vec<Violation>,
    /// Advice that does not fail the check.
    pub notes: Vec<String>,
}

/// Checks every rule on every file below `root`.
///
/// # Errors
/// Fails on an I/O error.
pub fn check(root: &Path) -> std::io::Result<Findings> {
    Ok(check_files(&tree::text_files(root)?))
}

fn check_files(files: &[TextFile]) -> Findings {
    let mut sources = Vec::new();
    let mut violations = Vec::new();
    for file in files {
        violations.extend(text::check(file));
        violations.extend(manifests::check(file));
        match file.ends_with(".rs").then(|| Source::parse(file)) {
            Some(Ok(source)) => sources.push(source),
            Some(Err(error)) => {
                let line = error.span().start().line;
                let message = error.to_string();
                violations.push(Violation::new(&file.path, line, message, "fix the syntax"));
            }
            None => {}
        }
    }
    violations.extend(text::check_module_files(files));
    violations.extend(readmes::check(files));
    violations.extend(sources.iter().flat_map(code::check));
    violations.extend(layers::check(&sources));
    violations.sort();
    violations.dedup();
    Findings {
        violations,
        notes: sources.iter().filter_map(code::soft_limit_note).collect(),
    }
}

/// Prints the findings. Returns true if there are no violations.
///
/// # Errors
/// Fails on an I/O error.
pub fn run(root: &Path) -> std::io::Result<bool> {
    let findings = check(root)?;
    for note in &findings.notes {
        println!("note: {note}");
    }
    for violation in &findings.violations {
        println!("{violation}");
    }
    println!(
        "tidy: {} violations, {} notes",
        findings.violations.len(),
        findings.notes.len()
    );
    Ok(findings.violations.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repository_has_no_violations() {
        let findings = check(&tree::root()).unwrap();

        let list: Vec<String> = findings
            .violations
            .iter()
            .map(Violation::to_string)
            .collect();
        assert!(list.is_empty(), "\n{}", list.join("\n"));
    }

    #[test]
    fn violation_names_its_line_and_fix() {
        let file = TextFile::new(
            "crates/leasehold/src/x.rs",
            "//! A module.\nfn a() { tokio::spawn(b); }\n",
        );

        let findings = check_files(&[file]);
        let text = findings.violations[0].to_string();
        assert!(text.starts_with("crates/leasehold/src/x.rs:2: "), "{text}");
        assert!(text.contains("use the `Runtime`"), "{text}");
    }
}
