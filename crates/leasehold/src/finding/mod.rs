//! The result of one check of a store.

pub mod text;

use serde::Serialize;

/// How severe a finding is, from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// No problem.
    Ok,
    /// No problem, but worth knowing.
    Note,
    /// A promise may be broken, or locks may be slow.
    Warning,
    /// A promise is broken sooner or later, or locks do not work.
    Danger,
}

/// The result of one check. Serialized, it is the stable format of `leasehold doctor --json`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Finding {
    /// The id of the check: stable, and listed in the documentation.
    pub id: &'static str,
    /// The severity.
    pub severity: Severity,
    /// The finding, in a few words.
    pub title: String,
    /// The observed values.
    pub seen: String,
    /// The consequence for the promises.
    pub means: Option<String>,
    /// The remedy: commands, one per line.
    #[serde(rename = "do")]
    pub remedy: Option<String>,
}

impl Finding {
    /// A check without a problem.
    pub fn ok(id: &'static str, title: &str, seen: impl Into<String>) -> Finding {
        Finding {
            id,
            severity: Severity::Ok,
            title: title.into(),
            seen: seen.into(),
            means: None,
            remedy: None,
        }
    }

    /// A check with a finding.
    pub fn found(
        id: &'static str,
        severity: Severity,
        title: impl Into<String>,
        seen: impl Into<String>,
    ) -> Finding {
        Finding { severity, title: title.into(), ..Finding::ok(id, "", seen) }
    }

    /// A finding that is no problem, but worth knowing.
    pub fn note(id: &'static str, title: impl Into<String>, seen: impl Into<String>) -> Finding {
        Finding::found(id, Severity::Note, title, seen)
    }

    /// A finding that may break a promise.
    pub fn warning(id: &'static str, title: impl Into<String>, seen: impl Into<String>) -> Finding {
        Finding::found(id, Severity::Warning, title, seen)
    }

    /// A finding that breaks a promise.
    pub fn danger(id: &'static str, title: impl Into<String>, seen: impl Into<String>) -> Finding {
        Finding::found(id, Severity::Danger, title, seen)
    }

    /// Adds the consequence for the promises.
    pub fn means(mut self, text: impl Into<String>) -> Finding {
        self.means = Some(text.into());
        self
    }

    /// Adds the remedy.
    pub fn remedy(mut self, text: impl Into<String>) -> Finding {
        self.remedy = Some(text.into());
        self
    }
}
