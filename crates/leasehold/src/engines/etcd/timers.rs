//! Timers: etcd leases that show a short-lived client the remaining time of another client's lease.
//!
//! etcd has no readable clock, so a client must otherwise watch a holder's lease for its whole TTL
//! before it counts as expired. An *etcd lease* is etcd's own expiry for keys, and etcd does report
//! its remaining time.
//!
//! Each grant and renewal attaches the record to a new etcd lease, so a dead reader's hold would
//! never expire while other readers come and go. A client that extends the record's life starts a
//! timer for the other holders, and names it in their [stamps](crate::engines::record::stamps). No
//! client revokes a timer or keeps it alive.

use super::messages::{LeaseRequest, RangeRequest, RequestOp};
use super::{Etcd, MIN_DELETE_DELAY, grant_lease, put, time_to_live};
use crate::engines::record::leases;
use crate::engines::record::stamps::{self, Stamp};
use crate::engines::record::store::{Stored, TIME_ZERO};
use crate::error::Error;
use futures_util::future::{join, join_all};
use leasehold_core::table::Record;
use leasehold_core::{Instant, ResourceName};
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Rate limit for timer requests. A long-lived client needs none, since it remembers the leases.
pub(super) struct TimerBudget {
    started: Instant,
    spent: AtomicU64,
}

impl TimerBudget {
    pub(super) fn new(started: Instant) -> TimerBudget {
        TimerBudget {
            started,
            spent: AtomicU64::new(0),
        }
    }

    /// Allows 16 requests, and one more every 10 s.
    fn try_spend(&self, now: Instant) -> bool {
        let allowed = 16 + now.since(self.started).as_secs() / 10;
        let increment = |spent| (spent < allowed).then_some(spent + 1);
        self.spent
            .fetch_update(Ordering::Relaxed, Ordering::Relaxed, increment)
            .is_ok()
    }
}

impl Etcd {
    fn timer_key(&self, id: i64) -> String {
        format!("{}t/{id:016x}", self.prefix)
    }

    /// Starts a timer for the holds of other clients that have none, and adds their stamps to `text`.
    /// Returns the write of the timer's key, which must be part of the same transaction.
    pub(super) async fn start_timer(
        &self,
        name: &ResourceName,
        text: &mut String,
    ) -> Result<Option<RequestOp>, Error> {
        let unstamped = self.leases.unstamped_holds(name, self.client);
        if unstamped.is_empty() {
            return Ok(None);
        }

        let mut record = Record::read(text, TIME_ZERO, 1).unwrap_or_default();
        let delay = record
            .holds
            .iter()
            .map(|hold| hold.lock_delay)
            .max()
            .unwrap_or_default();
        let ends = record.leases().map(|(lease, _, end)| (lease, *end));
        let ends: Vec<_> = ends
            .filter(|(lease, _)| unstamped.contains(lease))
            .collect();

        let last_end = ends.iter().map(|(_, end)| *end).max();
        let Some(last_end) = last_end else {
            return Ok(None);
        };
        if !self.timers.try_spend(self.runtime.now()) {
            return Ok(None);
        }

        // Safe: the times in `text` count from before this request, and the timer starts after it.
        let ttl =
            Duration::from_secs((last_end.since(TIME_ZERO) + delay + MIN_DELETE_DELAY).as_secs());
        let id = grant_lease(&*self.link.session().await?, ttl.as_secs().cast_signed())
            .await?
            .id;

        for (lease, end) in ends {
            stamps::write(
                text,
                lease,
                Stamp::Timer {
                    id,
                    early: (TIME_ZERO + ttl).since(end),
                },
            );
        }

        Ok(Some(put(self.timer_key(id), "", Some(id))))
    }

    /// Measures the leases in a record that is attached to the etcd lease `record_lease`.
    pub(super) async fn measure_leases(
        &self,
        name: &ResourceName,
        stored: Stored,
        record_lease: i64,
    ) -> Stored {
        let new_stamps =
            stamps::read(&stored.text).filter(|(lease, _)| !self.leases.has_measured(name, lease));
        let ids: BTreeSet<i64> = new_stamps
            .filter_map(|(_, stamp)| {
                if let Stamp::Timer { id, .. } = stamp {
                    Some(id)
                } else {
                    None
                }
            })
            .collect();
        let timers = ids
            .into_iter()
            .map(|id| async move { Some((id, self.timer_expiry(id).await?)) });

        // The record's own etcd lease outlasts all its holders. For a mutex it is never replaced
        // while the holder is dead, so it need not be queried. A mutex's record starts with `1 1`:
        // format 1, one permit.
        let is_shared = !stored.text.starts_with("1 1\n");
        let should_query =
            is_shared && !self.leases.has_seen(name) && self.timers.try_spend(self.runtime.now());
        let record_end = async {
            if should_query {
                self.lease_expiry(record_lease).await?
            } else {
                None
            }
        };

        let (timers, record_end) = join(join_all(timers), record_end).await;
        let timers: Vec<(i64, Instant)> = timers.into_iter().flatten().collect();
        let stored = Stored {
            now: leases::now(&self.runtime),
            ..stored
        };

        self.leases.measure(name, stored, |lease, end, stamp| {
            let by_timer = timers.iter().find_map(|(timer, expiry)| match *stamp {
                Some(Stamp::Timer { id, early }) if id == *timer => Some(expiry.before(early)),
                _ => None,
            });
            let by_record = if lease.token.is_some() {
                record_end
            } else {
                None
            };
            by_timer
                .into_iter()
                .chain(by_record)
                .fold(end, Instant::min)
        })
    }

    /// Returns the latest time at which a timer expires, or `None` if that is unknown.
    async fn timer_expiry(&self, id: i64) -> Option<Instant> {
        if let Some(end) = self.lease_expiry(id).await? {
            return Some(end);
        }

        // A lagging leader may not know a new etcd lease, but a read of its key is never stale.
        let key = RangeRequest {
            key: self.timer_key(id).into(),
            range_end: Vec::new(),
        };
        self.read_range(key)
            .await
            .ok()?
            .0
            .is_empty()
            .then(|| leases::now(&self.runtime))
    }

    /// Returns the latest time at which an etcd lease expires; `Some(None)` if it does not exist.
    async fn lease_expiry(&self, id: i64) -> Option<Option<Instant>> {
        let session = self.link.session().await.ok()?;
        let state = time_to_live(&session, LeaseRequest { id, keys: false })
            .await
            .ok()?;

        // The server rounds the remaining time down to whole seconds.
        let remaining = u64::try_from(state.ttl)
            .ok()
            .map(|remaining| Duration::from_secs(remaining + 1));
        Some(remaining.map(|remaining| leases::now(&self.runtime) + remaining))
    }
}
