//! The clock that a row's times are on, and when the row expires.
//!
//! Times are on the clock of the *boot* (one run of the operating system) that wrote the row. A row
//! from another boot cannot be compared with this clock, so this boot notes in the row when it
//! first saw it, and counts the row's TTL from then. `reboot` may note an earlier time.
//!
//! Inside a time namespace, a row names that namespace and uses its clock. A [`ClockNote`] lets
//! the boot's other namespaces convert its times.

use super::rows::{Nanos, instant_nanos};
use crate::runtime::{BootClock, Runtime};
use rusqlite::{Result, Row};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::borrow::Cow;

/// A row from another boot expires after its TTL plus 1 % for drift, plus this for coarse clocks.
const EXPIRY_MARGIN_NS: i64 = 2_000_000;

/// The clock of the client that runs a transaction.
#[derive(Clone, Copy, Debug)]
pub(super) struct LocalClient<'a> {
    pub(super) boot: &'a BootClock,
    /// The instant of the transaction.
    pub(super) now: Nanos,
}

impl<'a> LocalClient<'a> {
    /// Reads the clock, without the offset of this process's time namespace.
    pub(super) fn read(boot: &'a BootClock, runtime: &Runtime) -> LocalClient<'a> {
        let now = instant_nanos(runtime.now()).saturating_sub(boot.offset_ns);
        LocalClient { boot, now }
    }
}

/// The remaining time of a row; zero or less if it has expired.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Remaining {
    /// The exact time, for a row from this boot.
    Local(Nanos),
    /// An upper bound, for a row from another boot that this boot has seen unchanged for a while.
    Foreign(Nanos),
    /// An upper bound, for a row from another boot whose current version this boot has not seen.
    Unseen(Nanos),
}

impl Remaining {
    pub(super) fn nanos(self) -> Nanos {
        match self {
            Remaining::Local(nanos) | Remaining::Foreign(nanos) | Remaining::Unseen(nanos) => nanos,
        }
    }

    pub(super) fn is_expired(self) -> bool {
        self.nanos() <= 0
    }
}

/// The boot whose clock wrote a row, and since when another boot has seen the row unchanged.
#[derive(Clone, Debug)]
pub(super) struct RowOrigin {
    pub(super) boot: String,
    /// Increases with each write by the row's owner.
    pub(super) version: i64,
    clock_note: Option<ClockNote>,
    /// Which other boot has seen the row, when by its own clock, and in which `version`.
    first_seen: Option<(String, Nanos, i64)>,
}

impl RowOrigin {
    pub(super) fn written_by(local: LocalClient<'_>) -> RowOrigin {
        let namespace_id = local.boot.namespace_id.as_ref();
        RowOrigin {
            boot: namespace_id.unwrap_or(&local.boot.id).clone(),
            version: 0,
            clock_note: namespace_id.map(|id| ClockNote {
                id: id.clone(),
                offset_ns: local.boot.offset_ns,
            }),
            first_seen: None,
        }
    }

    /// Reads the six columns from `boot`, whose index is `column`, to `about`.
    pub(super) fn read(row: &Row<'_>, column: usize) -> Result<RowOrigin> {
        let first_seen: (Option<String>, Option<Nanos>, Option<i64>) = (
            row.get(column + 2)?,
            row.get(column + 3)?,
            row.get(column + 4)?,
        );
        let first_seen = match first_seen {
            (Some(boot), Some(since), Some(version)) => Some((boot, since, version)),
            _ => None,
        };

        let boot: String = row.get(column)?;
        let client_info = row.get_ref(column + 5)?.as_str()?;
        Ok(RowOrigin {
            clock_note: ClockNote::find(client_info).filter(|note| note.id == boot),
            boot,
            version: row.get(column + 1)?,
            first_seen,
        })
    }

    /// Returns `client_info` as a row of this origin stores it.
    pub(super) fn with_clock_note<'a>(&self, client_info: &'a str) -> Cow<'a, str> {
        if let Some(note) = &self.clock_note
            && let Ok(Value::Object(mut fields)) = serde_json::from_str(client_info)
        {
            fields.insert(ClockNote::FIELD.into(), json!(note));
            return Value::Object(fields).to_string().into();
        }
        client_info.into()
    }

    /// Returns the remaining time of a row whose owner last gave it `ttl`. Another boot's clock
    /// does not show how much time has passed, so its rows expire only after they were seen
    /// unchanged for their full TTL.
    pub(super) fn remaining(
        &self,
        expires_at: Nanos,
        ttl: Nanos,
        local: LocalClient<'_>,
    ) -> Remaining {
        if self.is_from(local) {
            let expires_at = self.to_local_time(expires_at, local);
            return Remaining::Local(expires_at.saturating_sub(local.now));
        }

        let padded_ttl = ttl
            .saturating_add(ttl / 100)
            .saturating_add(EXPIRY_MARGIN_NS);
        if let Some((boot, since, version)) = &self.first_seen
            && *version == self.version
            && let Some(offset) = local.boot.offset_of(boot)
        {
            let expires_at = since.saturating_sub(offset).saturating_add(padded_ttl);
            return Remaining::Foreign(expires_at.saturating_sub(local.now));
        }
        Remaining::Unseen(padded_ttl)
    }

    /// Returns how long ago `time` of this row was, or `None` for a row from another boot.
    pub(super) fn elapsed_since(&self, time: Nanos, local: LocalClient<'_>) -> Option<Nanos> {
        let offset = self.offset(local.boot)?;
        Some(local.now.saturating_add(offset).saturating_sub(time))
    }

    pub(super) fn is_from(&self, local: LocalClient<'_>) -> bool {
        self.offset(local.boot).is_some()
    }

    /// Converts a time of this row. That of another boot stays as it is.
    pub(super) fn to_local_time(&self, time: Nanos, local: LocalClient<'_>) -> Nanos {
        time.saturating_sub(self.offset(local.boot).unwrap_or(0))
    }

    pub(super) fn to_row_time(&self, time: Nanos, local: LocalClient<'_>) -> Nanos {
        time.saturating_add(self.offset(local.boot).unwrap_or(0))
    }

    /// Returns how far the row's clock is ahead of `clock`, if the two are comparable.
    pub(super) fn offset(&self, clock: &BootClock) -> Option<Nanos> {
        // The note comes first, since a later namespace with another offset can reuse the ID.
        match &self.clock_note {
            Some(note) if clock.is_host_of(&self.boot) => Some(note.offset_ns),
            _ => clock.offset_of(&self.boot),
        }
    }
}

/// How far a time namespace is ahead of the host. It is stored in the client info.
#[derive(Clone, Debug, Deserialize, Serialize)]
struct ClockNote {
    /// A grant copies the client info, possibly to a row of another clock.
    id: String,
    offset_ns: Nanos,
}

impl ClockNote {
    const FIELD: &str = "time_namespace";

    fn find(client_info: &str) -> Option<ClockNote> {
        // Most rows have no note, and each request reads all holders of its lock.
        if !client_info.contains(ClockNote::FIELD) {
            return None;
        }

        let fields: Value = serde_json::from_str(client_info).ok()?;
        ClockNote::deserialize(fields.get(ClockNote::FIELD)?).ok()
    }
}
