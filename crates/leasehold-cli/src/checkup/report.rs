//! Formats the findings as text or JSON.

use crate::output::exit::{self, Code};
use crate::output::fault::Fault;
use crate::store::Store;
use leasehold::diagnose::{Finding, Severity, text};
use serde::Serialize;
use std::fmt::Write;

const WIDTH: usize = 110;

/// The findings of `leasehold doctor`, in the stable format of `--json`.
#[derive(Clone, Debug, Serialize)]
pub struct Report {
    store: String,
    checks: Vec<Finding>,
    worst: Severity,
    exit_code: Code,
    /// True if the store's URL contains a password.
    #[serde(skip)]
    is_secret: bool,
}

/// How much of the report is printed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Detail {
    /// The problems.
    Quiet,
    /// The problems, or one line if there are none.
    Plain,
    /// All checks.
    Verbose,
}

impl Report {
    /// Creates the report of these checks.
    pub fn new(store: &Store, checks: Vec<Finding>) -> Report {
        let worst = checks.iter().map(|check| check.severity).max().unwrap_or(Severity::Ok);
        let exit_code = match worst {
            Severity::Ok | Severity::Note => exit::OK,
            Severity::Warning => exit::WARNED,
            Severity::Danger => exit::ENDANGERED,
        };
        Report {
            store: format!("{store:?}"),
            checks,
            worst,
            exit_code,
            is_secret: text::has_secret(store.url()),
        }
    }

    /// Creates the report of a store that could not be checked.
    pub fn of_fault(store: &Store, fault: &Fault) -> Report {
        let check = Finding::danger("store", "the store cannot be checked", &fault.message)
            .means("locks do not work from here");
        Report { exit_code: fault.code, ..Report::new(store, vec![check]) }
    }

    /// Returns the exit code of the most severe check.
    pub fn exit_code(&self) -> Code {
        self.exit_code
    }

    /// Formats the report as human-readable text.
    pub fn text(&self, detail: Detail) -> String {
        let least = match (detail, self.worst) {
            (Detail::Verbose, _) => Severity::Ok,
            (Detail::Plain, Severity::Warning | Severity::Danger) => Severity::Note,
            _ => Severity::Warning,
        };
        let mut shown: Vec<&Finding> =
            self.checks.iter().filter(|check| check.severity >= least).collect();
        // Most severe first. The sort is stable, so ties keep their order.
        shown.sort_by_key(|check| std::cmp::Reverse(check.severity));
        let mut text = String::new();
        if detail != Detail::Quiet || !shown.is_empty() {
            let _ = writeln!(text, "{}", self.summary(detail));
        }
        for check in &shown {
            text += &paragraph(check);
        }
        text + &self.footer(&shown)
    }

    fn summary(&self, detail: Detail) -> String {
        let counted = |severity, noun: &str| {
            let count = self.checks.iter().filter(|check| check.severity == severity).count();
            (count > 0).then(|| format!("{count} {noun}{}", if count == 1 { "" } else { "s" }))
        };
        let (checks, notes) = (self.checks.len(), counted(Severity::Note, "note"));
        if self.worst < Severity::Warning {
            let hint = if detail == Detail::Verbose { "" } else { " (--verbose shows them)" };
            let notes = notes.map_or(String::new(), |notes| format!(", {notes}{hint}"));
            return format!("nothing found · {checks} checks{notes}");
        }
        let parts =
            [counted(Severity::Danger, "danger"), counted(Severity::Warning, "warning"), notes];
        let parts: Vec<String> = parts.into_iter().flatten().collect();
        format!("{}: {} · {checks} checks", self.store, parts.join(", "))
    }

    /// Returns the notes that apply to all proposed commands.
    fn footer(&self, shown: &[&Finding]) -> String {
        let proposed = |what: &str| {
            shown.iter().any(|check| check.remedy.as_ref().is_some_and(|text| text.contains(what)))
        };
        let mut text = String::new();
        if proposed("CONFIG SET") {
            text += "\nCONFIG SET lasts until the server restarts; CONFIG REWRITE keeps it, if the server has a file of its own.\n";
        }
        if self.is_secret && proposed("redis-cli ") {
            text += "\nredis-cli needs the password: export REDISCLI_AUTH=PASSWORD first, and add --user NAME unless it is \
                     the default user's.\n";
        }
        if proposed("ACL SETUSER") {
            text += "\nACL SETUSER lasts until the server restarts; ACL SAVE or CONFIG REWRITE keeps it.\n";
        }
        text
    }
}

fn paragraph(check: &Finding) -> String {
    if check.severity == Severity::Ok {
        return wrapped(&format!("ok       {}: ", check.id), &check.seen, 9);
    }
    let mark = match check.severity {
        Severity::Danger => "DANGER",
        Severity::Warning => "WARNING",
        _ => "note",
    };
    let mut text = format!("\n{mark:<9}{} ({})\n", check.title, check.id);
    text += &wrapped("  seen   ", &check.seen, 9);
    if let Some(means) = &check.means {
        text += &wrapped("  means  ", means, 9);
    }
    // Commands are never wrapped, so that users can paste them.
    for (at, line) in check.remedy.iter().flat_map(|remedy| remedy.lines()).enumerate() {
        let _ = writeln!(text, "{}{line}", if at == 0 { "  do     " } else { "         " });
    }
    text
}

/// Wraps `prefix` and `text` at spaces, and indents the continuation lines.
fn wrapped(head: &str, text: &str, indent: usize) -> String {
    let mut words = text.split(' ');
    let (mut whole, mut line) = (String::new(), head.to_owned() + words.next().unwrap_or_default());
    for word in words {
        if line.chars().count() + 1 + word.chars().count() > WIDTH {
            let _ = writeln!(whole, "{line}");
            line = " ".repeat(indent) + word;
        } else {
            line.extend([" ", word]);
        }
    }
    whole + &line + "\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(checks: Vec<Finding>) -> Report {
        Report::new(&Store::at("redis://h"), checks)
    }

    #[test]
    fn a_healthy_store_is_one_line_and_notes_are_only_counted() {
        let healthy = report(vec![Finding::ok("a", "t", "s"), Finding::note("b", "t", "s")]);
        assert_eq!(
            healthy.text(Detail::Plain),
            "nothing found · 2 checks, 1 note (--verbose shows them)\n"
        );
        assert_eq!(healthy.text(Detail::Quiet), "");
        assert_eq!(healthy.exit_code(), exit::OK);
        assert!(healthy.text(Detail::Verbose).contains("ok       a: s\n"));
    }

    #[test]
    fn the_worst_comes_first_and_decides_the_exit_code() {
        let checks = vec![
            Finding::note("a", "low", "s"),
            Finding::warning("b", "mid", "s"),
            Finding::danger("c", "high", "s").means("m").remedy("x CONFIG SET y\nz"),
        ];
        let found = report(checks.clone());
        let text = found.text(Detail::Plain);
        assert!(
            text.starts_with(
                "redis://h: 1 danger, 1 warning, 1 note · 3 checks\n\nDANGER   high (c)\n"
            ),
            "{text}"
        );
        assert!(
            text.contains("  do     x CONFIG SET y\n         z\n")
                && text.contains("CONFIG REWRITE"),
            "{text}"
        );
        assert!(!found.text(Detail::Quiet).contains("low"));
        assert_eq!(
            (found.exit_code(), report(checks[..2].to_vec()).exit_code()),
            (exit::ENDANGERED, exit::WARNED)
        );
    }

    #[test]
    fn the_json_shape_is_this() {
        let shown =
            serde_json::to_string(&report(vec![Finding::danger("a", "t", "s").remedy("d")]))
                .unwrap();
        let expected = "{\"store\":\"redis://h\",\"checks\":[{\"id\":\"a\",\"severity\":\"danger\",\"title\":\"t\",\"seen\":\"s\",\
            \"means\":null,\"do\":\"d\"}],\"worst\":\"danger\",\"exit_code\":2}";
        assert_eq!(shown, expected);
    }

    #[test]
    fn long_texts_are_broken_at_spaces() {
        let text = wrapped("  seen   ", &"word ".repeat(40), 9);
        assert!(
            text.lines().count() > 1 && text.lines().all(|line| line.chars().count() <= WIDTH),
            "{text}"
        );
    }
}
