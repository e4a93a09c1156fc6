//! Formats the findings as text or JSON.

use crate::output::exit::{self, Code};
use crate::output::fault::Fault;
use crate::output::stderr::printable;
use crate::store::Store;
use leasehold::diagnose::{Finding, Severity};
use serde::Serialize;
use std::fmt::Write;
use textwrap::{Options, WordSplitter};

const MAX_LINE_WIDTH: usize = 110;

/// As wide as the labels, such as `WARNING` and `seen`.
const INDENT: &str = "         ";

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
        let worst = checks
            .iter()
            .map(|check| check.severity)
            .max()
            .unwrap_or(Severity::Ok);
        let exit_code = match worst {
            Severity::Ok | Severity::Note => exit::OK,
            Severity::Warning => exit::WARNING,
            Severity::Danger => exit::DANGER,
        };

        Report {
            store: format!("{store:?}"),
            checks,
            worst,
            exit_code,
            is_secret: store.url().has_secret(),
        }
    }

    /// Creates the report of a store that could not be checked.
    pub fn from_fault(store: &Store, fault: &Fault) -> Report {
        let check = Finding::danger("store", "the store cannot be checked", &fault.message)
            .means("locks do not work from here");
        Report {
            exit_code: fault.code,
            ..Report::new(store, vec![check])
        }
    }

    /// Returns the exit code of the most severe check.
    pub fn exit_code(&self) -> Code {
        self.exit_code
    }

    /// Formats the report as human-readable text.
    pub fn to_text(&self, detail: Detail) -> String {
        let min_severity = match (detail, self.worst) {
            (Detail::Verbose, _) => Severity::Ok,
            (Detail::Plain, Severity::Warning | Severity::Danger) => Severity::Note,
            _ => Severity::Warning,
        };

        let mut shown: Vec<&Finding> = self
            .checks
            .iter()
            .filter(|check| check.severity >= min_severity)
            .collect();
        // Most severe first. The sort is stable, so ties keep their order.
        shown.sort_by_key(|check| std::cmp::Reverse(check.severity));

        let mut text = String::new();
        if detail != Detail::Quiet || !shown.is_empty() {
            let _ = writeln!(text, "{}{}", self.summary(detail), self.location_suffix());
        }
        for check in &shown {
            text += &format_finding(check);
        }

        text + &self.footer(&shown)
    }

    fn summary(&self, detail: Detail) -> String {
        let count_text = |severity, noun: &str| {
            let count = self
                .checks
                .iter()
                .filter(|check| check.severity == severity)
                .count();
            (count > 0).then(|| format!("{count} {noun}{}", if count == 1 { "" } else { "s" }))
        };

        let checks = self.checks.len();
        let notes = count_text(Severity::Note, "note");
        if self.worst < Severity::Warning {
            let hint = if detail == Detail::Verbose {
                ""
            } else {
                " (--verbose shows them)"
            };
            let notes = notes.map_or(String::new(), |notes| format!(", {notes}{hint}"));
            return format!("nothing found · {checks} checks{notes}");
        }

        let parts = [
            count_text(Severity::Danger, "danger"),
            count_text(Severity::Warning, "warning"),
            notes,
        ];
        let parts: Vec<String> = parts.into_iter().flatten().collect();
        format!("{}: {} · {checks} checks", self.store, parts.join(", "))
    }

    fn location_suffix(&self) -> String {
        match self
            .checks
            .iter()
            .find(|check| check.id == "store.location")
        {
            Some(check) => format!(" · locks are in {}", printable(&check.seen)),
            None => String::new(),
        }
    }

    /// Returns the notes that apply to all proposed commands.
    fn footer(&self, shown: &[&Finding]) -> String {
        let any_remedy_has = |needle: &str| {
            shown.iter().any(|check| {
                check
                    .remedy
                    .as_ref()
                    .is_some_and(|text| text.contains(needle))
            })
        };

        let mut text = String::new();
        if any_remedy_has("CONFIG SET") {
            text += "\nCONFIG SET lasts until the server restarts; CONFIG REWRITE keeps it, if the server has a file of its own.\n";
        }
        if self.is_secret && any_remedy_has("redis-cli ") {
            text += "\nredis-cli needs the password: export REDISCLI_AUTH=PASSWORD first, and add --user NAME unless it is \
                     the default user's.\n";
        }
        if any_remedy_has("ACL SETUSER") {
            text += "\nACL SETUSER lasts until the server restarts; ACL SAVE or CONFIG REWRITE keeps it.\n";
        }

        text
    }
}

fn format_finding(check: &Finding) -> String {
    if check.severity == Severity::Ok {
        return wrap(&format!("ok       {}: ", check.id), &check.seen);
    }

    let label = match check.severity {
        Severity::Danger => "DANGER",
        Severity::Warning => "WARNING",
        _ => "note",
    };
    let mut text = format!("\n{label:<9}{} ({})\n", check.title, check.id);
    text += &wrap("  seen   ", &check.seen);
    if let Some(means) = &check.means {
        text += &wrap("  means  ", means);
    }

    // Commands are never wrapped, so that users can paste them.
    for (index, line) in check
        .remedy
        .iter()
        .flat_map(|remedy| remedy.lines())
        .enumerate()
    {
        let _ = writeln!(
            text,
            "{}{line}",
            if index == 0 { "  do     " } else { INDENT }
        );
    }

    text
}

/// Wraps `prefix` and `text` only at spaces, so that users can copy URLs and options.
fn wrap(prefix: &str, text: &str) -> String {
    let options = Options::new(MAX_LINE_WIDTH)
        .initial_indent(prefix)
        .subsequent_indent(INDENT)
        .word_splitter(WordSplitter::NoHyphenation)
        .break_words(false);
    textwrap::fill(text, options) + "\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(checks: Vec<Finding>) -> Report {
        Report::new(&Store::from_url("redis://h").unwrap(), checks)
    }

    #[test]
    fn healthy_report_is_one_line_that_counts_notes() {
        let healthy = report(vec![
            Finding::ok("a", "t", "s"),
            Finding::note("b", "t", "s"),
        ]);
        assert_eq!(
            healthy.to_text(Detail::Plain),
            "nothing found · 2 checks, 1 note (--verbose shows them)\n"
        );
        assert_eq!(healthy.to_text(Detail::Quiet), "");
        assert_eq!(healthy.exit_code(), exit::OK);
        assert!(healthy.to_text(Detail::Verbose).contains("ok       a: s\n"));
    }

    #[test]
    fn worst_finding_comes_first_and_sets_exit_code() {
        let checks = vec![
            Finding::note("a", "low", "s"),
            Finding::warning("b", "mid", "s"),
            Finding::danger("c", "high", "s")
                .means("m")
                .remedy("x CONFIG SET y\nz"),
        ];
        let mixed = report(checks.clone());

        let text = mixed.to_text(Detail::Plain);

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
        assert!(!mixed.to_text(Detail::Quiet).contains("low"));
        assert_eq!(
            (mixed.exit_code(), report(checks[..2].to_vec()).exit_code()),
            (exit::DANGER, exit::WARNING)
        );
    }

    #[test]
    fn json_format_is_stable() {
        let json = serde_json::to_string(&report(vec![Finding::danger("a", "t", "s").remedy("d")]))
            .unwrap();
        let expected = "{\"store\":\"redis://h\",\"checks\":[{\"id\":\"a\",\"severity\":\"danger\",\"title\":\"t\",\"seen\":\"s\",\
            \"means\":null,\"do\":\"d\"}],\"worst\":\"danger\",\"exit_code\":2}";
        assert_eq!(json, expected);
    }

    #[test]
    fn long_word_is_not_split() {
        let word = "a-b".repeat(MAX_LINE_WIDTH);

        let text = wrap("  seen   ", &format!("at {word}"));

        assert_eq!(text, format!("  seen   at\n         {word}\n"));
    }

    #[test]
    fn long_text_wraps_at_spaces() {
        let text = wrap("  seen   ", &"word ".repeat(40));
        assert!(
            text.lines().count() > 1
                && text
                    .lines()
                    .all(|line| line.chars().count() <= MAX_LINE_WIDTH),
            "{text}"
        );
    }
}
