//! The result of one check of a store.

#[doc(hidden)]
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
    /// A guarantee may be violated, or locks may be slow.
    Warning,
    /// A guarantee will eventually be violated, or locks do not work.
    Danger,
}

/// What a check has found, where its id and severity do not tell.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FindingCause {
    /// The user lacks a permission.
    Denied,
    /// The SQLite database is empty, and may be another application's.
    NoTables,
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
    /// The consequence for the guarantees.
    pub means: Option<String>,
    /// The remedy: commands, one per line.
    #[serde(rename = "do")]
    pub remedy: Option<String>,
    #[serde(skip)]
    pub(crate) cause: Option<FindingCause>,
}

impl Finding {
    /// Creates the result of a check that passed.
    pub fn ok(id: &'static str, title: &str, observed: impl Into<String>) -> Finding {
        Finding {
            id,
            severity: Severity::Ok,
            title: title.into(),
            seen: observed.into(),
            means: None,
            remedy: None,
            cause: None,
        }
    }

    /// Creates a finding with the given severity.
    pub fn found(
        id: &'static str,
        severity: Severity,
        title: impl Into<String>,
        observed: impl Into<String>,
    ) -> Finding {
        Finding {
            severity,
            title: title.into(),
            ..Finding::ok(id, "", observed)
        }
    }

    /// Creates a finding with [`Severity::Note`].
    pub fn note(
        id: &'static str,
        title: impl Into<String>,
        observed: impl Into<String>,
    ) -> Finding {
        Finding::found(id, Severity::Note, title, observed)
    }

    /// Creates a finding with [`Severity::Warning`].
    pub fn warning(
        id: &'static str,
        title: impl Into<String>,
        observed: impl Into<String>,
    ) -> Finding {
        Finding::found(id, Severity::Warning, title, observed)
    }

    /// Creates a finding with [`Severity::Danger`].
    pub fn danger(
        id: &'static str,
        title: impl Into<String>,
        observed: impl Into<String>,
    ) -> Finding {
        Finding::found(id, Severity::Danger, title, observed)
    }

    /// Adds the consequence for the guarantees.
    pub fn means(mut self, text: impl Into<String>) -> Finding {
        self.means = Some(text.into());
        self
    }

    /// Adds what the remedy costs the other users of the store. Call it after [`Finding::means`].
    #[doc(hidden)]
    pub fn costs(self, cost: &str) -> Finding {
        let means = match &self.means {
            Some(means) => format!("{}. ", means.trim_end_matches('.')),
            None => String::new(),
        };
        self.means(format!("{means}The remedy has a cost: {cost}."))
    }

    /// Adds the remedy.
    pub fn remedy(mut self, text: impl Into<String>) -> Finding {
        self.remedy = Some(text.into());
        self
    }

    pub(crate) fn caused_by(mut self, cause: FindingCause) -> Finding {
        self.cause = Some(cause);
        self
    }
}
