//! One step of a scan over a store's records, for a listing or a sweep.

use super::stored::Stored;
use std::time::Duration;

/// Selects the records of a page. All fields but `after` only save work, so a store that cannot
/// filter may ignore them.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PageRequest<'a> {
    /// The page starts after this name.
    pub(crate) after: &'a str,
    /// The store may skip a record that has been free for less than this.
    pub(crate) min_free_age: Duration,
    pub(crate) max_records: usize,
    /// Includes the skipped records, and so limits how long the request occupies a connection.
    pub(crate) max_scanned: usize,
}

impl PageRequest<'_> {
    pub(crate) fn min_free_age_micros(&self) -> i64 {
        i64::try_from(self.min_free_age.as_micros()).unwrap_or(i64::MAX)
    }
}

/// Records in name order.
#[derive(Debug, Default)]
pub(crate) struct Page {
    pub(crate) records: Vec<(String, Stored)>,
    /// The name after which the next page starts. `None` at the end of the store.
    pub(crate) next: Option<String>,
}

impl Page {
    pub(crate) fn last(records: Vec<(String, Stored)>) -> Page {
        Page {
            records,
            next: None,
        }
    }

    /// A page after whose last record more may follow. An empty one ends the scan.
    pub(crate) fn partial(records: Vec<(String, Stored)>) -> Page {
        let next = records.last().map(|(name, _)| name.clone());
        Page { records, next }
    }
}
