//! Timers: etcd leases that show a short-lived client the remaining time of another client's lease.
//!
//! etcd has no readable clock, so a client must otherwise watch a holder's lease for its whole TTL
//! before it counts as expired. An *etcd lease* is etcd's own expiry for keys, and etcd does report
//! its remaining time.
//!
//! The lock's record is attached to an etcd lease, which deletes it once all holders are dead. But
//! each grant and renewal can move the record to a later one, so a dead reader's hold would never
//! expire while short-lived readers come and go. A client that extends the record's life therefore
//! starts a timer for the other holders. For each, it adds a
//! [stamp](crate::engines::record::support::stamps) to the record: a line that says how long before that
//! timer the hold expires. No client revokes a timer or keeps it alive.
//!
//! The record's own etcd lease cannot serve as a timer, since its client revokes it on exit once
//! the record has moved to another.

use super::messages::{LeaseRequest, RangeRequest, RequestOp};
use super::retention::{MIN_DELETE_DELAY, grant_lease, time_to_live};
use super::{Etcd, put};
use crate::engines::record::store::{Stored, TIME_ZERO};
use crate::engines::record::support::leases;
use crate::engines::record::support::stamps::{self, Stamp};
use crate::error::Error;
use futures_util::future::{join, join_all};
use leasehold_core::table::Record;
use leasehold_core::{Instant, ResourceName};
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Limits the extra requests that start a timer or query a record's etcd lease. The initial
/// allowance serves a short-lived client. A long-lived one can do without these requests, since it
/// remembers the leases that it has measured.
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
            .try_update(Ordering::Relaxed, Ordering::Relaxed, increment)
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

        // The times in `text` are offsets, so any time base will do. The version 1 is a
        // placeholder.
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

        // The times in `text` count from before this request, and the timer starts after it. So a
        // stamp can only place an expiry later than the true one. The timer outlasts the last of
        // these holds and its lock delay.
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

    /// Returns the record with the earliest safe end of each lease: by this client's own
    /// measurement, by the lease's timer, or by `record_lease`, the etcd lease that the record is
    /// attached to. Timers are queried only for leases that this client has not seen before.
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

        // The record's own etcd lease outlasts all its holders, so its expiry is an upper bound on
        // theirs. A dead mutex holder's record is deleted by that etcd lease anyway, since no grant
        // or renewal replaces it, so only a shared lock needs the query. A mutex's record starts
        // with `1 1`: format 1, one permit.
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

        // The server does not know the timer. Either it has expired, or it is new and the leader
        // lags. A read is never stale, so the timer has expired only if its key is gone too.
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

    /// Returns the latest time at which an etcd lease expires: `Some(None)` if it does not exist,
    /// and `None` if the request fails.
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
