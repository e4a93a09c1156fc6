//! The highest version that a client has seen, which shows when the store's counter has gone back.

use crate::engines::record::store::Write;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

#[derive(Debug, Default)]
pub(crate) struct SeenVersions {
    highest: AtomicU64,
    is_ordered: AtomicBool,
}

impl SeenVersions {
    /// Sets whether the server is known to draw all versions from one counter, in the order of time.
    /// Only then is a low token a sign of a restore.
    pub(crate) fn set_ordered(&self, is_ordered: bool) {
        self.is_ordered.store(is_ordered, Ordering::Relaxed);
    }

    pub(crate) fn observe(&self, write: &Write) {
        let version = match write {
            Write::Done(version) => *version,
            Write::Appended(stored) | Write::Conflict(stored) => stored.version,
        };
        self.highest.fetch_max(version, Ordering::Relaxed);
    }

    pub(crate) fn forget(&self) {
        self.highest.store(0, Ordering::Relaxed);
    }

    /// A healthy store grants no lower token to a claim that has not been sent yet.
    pub(super) fn min_token(&self) -> u64 {
        if !self.is_ordered.load(Ordering::Relaxed) {
            return 0;
        }
        self.highest.load(Ordering::Relaxed)
    }
}
