//! Lease expiry in stores whose reads do not report a reliable current time.
//!
//! Each client measures leases with its own clock. If the store timestamps its writes, as
//! ZooKeeper, Kubernetes and object storage do, those timestamps can prove an earlier expiry.
//!
//! A lock's record has a lease for each holder and for each waiter's queue entry. Their ends are
//! stored as offsets from the record's last write, and a reader does not know when that write was.
//! So it counts the offsets from a time by which the write had certainly happened: its own read, or
//! the store's timestamp of the write. That can only delay an expiry. The client remembers the
//! earliest end that it has computed for a lease, even if other clients write to the record later.
//!
//! A *stamp* passes such an end on to clients that have not seen the lease before. It is an extra
//! line in the record, with an upper bound on the lease's expiry by the store's own clock: see
//! [`stamps`].
//!
//! In a `Stored` record, `time_base` is the instant that the offsets count from, and `now` is the
//! time of the read. A `LeaseId` changes with each renewal, and has a token only for a holder.
//!
//! Each renewal counts as a new lease and is always written, because a waiter may have measured an
//! earlier expiry than the holder.

use super::stamps::{self, Stamp};
use crate::engines::record::store::text::{self, ClientLines};
use crate::engines::record::store::{Stored, TIME_ZERO};
use crate::runtime::{Runtime, Unpoisoned};
use leasehold_core::table::{HoldState, LeaseId, Record};
use leasehold_core::{ClaimId, Instant, ResourceName};
use rustc_hash::FxHashMap;
use std::collections::HashMap;
use std::sync::Mutex;
use std::time::Duration;

/// The leases that one client has seen.
#[derive(Debug, Default)]
pub(crate) struct LeaseTracker {
    records: Mutex<HashMap<ResourceName, SeenLeases>>,
}

/// The leases of a record, keyed by their claim and whether it is a holder.
type SeenLeases = FxHashMap<(ClaimId, bool), SeenLease>;

/// A lease as this client has measured it. `since` and `end` are on this client's clock.
#[derive(Clone, Copy, Debug)]
struct SeenLease {
    id: LeaseId,
    since: Instant,
    end: Instant,
    stamp: Option<Stamp>,
}

/// What is known about the store's clock when a record is read. All times are on that clock.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StoreTimes {
    /// The record was written no later than this.
    pub(crate) written: Option<Instant>,
    /// A lower bound on the current time.
    pub(crate) now: Instant,
    /// An estimate of the current time. No lease may expire because of this estimate alone.
    pub(crate) likely_now: Instant,
}

impl StoreTimes {
    /// True if reading the store's clock, which costs a write, would probably show that a lease has
    /// expired, or expires soon and much earlier than this client has measured. `stamp` is the
    /// lease's end by the store's clock, and `remaining` is what is left of it by this client's
    /// measurement. A live holder renews long before its lease ends, so its contenders need not
    /// read the clock.
    pub(crate) fn is_overdue(&self, stamp: Instant, remaining: Duration) -> bool {
        // A waiter looks at the record again within 10 s, the longest heartbeat interval. A later
        // expiry can wait until then.
        let soon = Duration::from_secs(11);
        // While the lease lasts, a smaller gain is not worth the write.
        let min_gain = Duration::from_secs(3);

        match stamp.since(self.likely_now) {
            Duration::ZERO => !remaining.is_zero(),
            likely_left => likely_left < soon && likely_left + min_gain < remaining,
        }
    }
}

/// How long a store that deletes records by itself must keep one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Retention {
    AtLeast(Duration),
    Exactly(Duration),
}

/// The client's time in whole microseconds. It starts at `TIME_ZERO`, which is decades after the
/// clock's origin, so that the age of any record can be subtracted from it.
pub(crate) fn now(runtime: &Runtime) -> Instant {
    TIME_ZERO + Duration::from_micros(runtime.now().as_nanos().div_ceil(1000))
}

/// Expired leases are forgotten once this many records are tracked.
const PRUNE_THRESHOLD: usize = 1000;

impl LeaseTracker {
    /// Returns a record that was just read, with the lease ends that this client has measured. The
    /// times of `stored` are on this client's clock, and its `time_base` must not precede the
    /// write. A text that cannot be parsed is returned unchanged.
    ///
    /// `shorten` receives the end and the stamp of each lease. It may change the stamp, and returns
    /// the end, or an earlier one that the store guarantees.
    pub(crate) fn measure(
        &self,
        name: &ResourceName,
        stored: Stored,
        shorten: impl Fn(LeaseId, Instant, &mut Option<Stamp>) -> Instant,
    ) -> Stored {
        let Ok(mut record) = text::read(&stored) else {
            return stored;
        };
        if record.is_idle() {
            self.forget(name);
            return stored;
        }

        let mut records = self.records.locked();
        let previous = records.remove(name).unwrap_or_default();
        let mut seen = collect_leases(&mut record, &stored.text);

        for (id, since, end) in record.leases() {
            let Some(lease) = seen.get_mut(&key(&id)) else {
                continue;
            };
            *end = shorten(id, *end, &mut lease.stamp);

            // The claim keeps its start across renewals. An earlier measurement of the end only
            // applies to the same lease, since a renewal changes the ID.
            if let Some(earlier) = previous.get(&key(&id)) {
                *since = (*since).min(earlier.since);
                *end = if earlier.id == id {
                    (*end).min(earlier.end)
                } else {
                    *end
                };
            }

            lease.since = *since;
            lease.end = *end;
        }

        track(&mut records, name, seen, stored.now);
        reencode(&record, &stored)
    }

    /// Like `measure`, for a store that timestamps writes. `stored.time_base` must be `stored.now`.
    ///
    /// `now` and each `end` are on this client's clock. `times`, the stamps and `expiry` are on the
    /// store's.
    pub(crate) fn measure_with_clock(
        &self,
        name: &ResourceName,
        stored: Stored,
        times: StoreTimes,
    ) -> Stored {
        let now = stored.now;
        // Moving the time base back by the record's estimated age shows for how long its claims
        // have held and waited. An estimate must not expire a lease, so the age is added to each
        // end again. The cap of about 50 days keeps a wrong timestamp from moving the time base
        // past the clock's origin.
        let age = times
            .written
            .map_or(Duration::ZERO, |written| times.likely_now.since(written));
        let age = Duration::from_millis(age.as_millis().min(1 << 32) as u64);

        self.measure(
            name,
            Stored {
                time_base: now.before(age),
                ..stored
            },
            |_, end, stamp| {
                let end = end + age;

                // There are two upper bounds on the expiry, and the earlier one is safe. `carried`
                // is the time in the lease's stamp (`Stamp::At`; the other kind is only for etcd).
                // `fresh` is the time of the last write plus the lease's offset in the record.
                let carried = if let Some(Stamp::At(expiry)) = *stamp {
                    Some(expiry)
                } else {
                    None
                };
                let fresh = times.written.map(|written| translate(end, now, written));
                let Some(expiry) = carried.into_iter().chain(fresh).min() else {
                    return end;
                };

                *stamp = Some(Stamp::At(expiry));
                // The store's clock shows at least `times.now`, which bounds the time left.
                end.min(translate(expiry, times.now, now))
            },
        )
    }

    /// True if reading the store's clock would probably shorten a lease of the last record seen.
    /// Applies `StoreTimes::is_overdue` to each lease, and also covers those measured as expired.
    pub(crate) fn is_overdue(&self, name: &ResourceName, now: Instant, times: StoreTimes) -> bool {
        let is_overdue = |lease: &SeenLease| {
            let Some(Stamp::At(expiry)) = lease.stamp else {
                return false;
            };

            // The second condition compares how long ago the lease expired: by this client's
            // measurement on the left, and by the estimate of the store's time on the right. Its
            // `lock_delay` counts from the expiry, so a reading would end that delay sooner. A gain
            // of up to 2 s is not worth the write.
            let expired_for = times.likely_now.since(expiry);
            times.is_overdue(expiry, lease.end.since(now))
                || now.since(lease.end) + Duration::from_secs(2) < expired_for
        };

        self.records
            .locked()
            .get(name)
            .is_some_and(|seen| seen.values().any(is_overdue))
    }

    /// Returns a measured record with the probable ends of its leases. For display only.
    pub(crate) fn with_likely_ends(
        &self,
        name: &ResourceName,
        stored: &Stored,
        times: StoreTimes,
    ) -> Option<Stored> {
        let mut record = text::read(stored).ok()?;
        let records = self.records.locked();
        let seen = records.get(name)?;

        for (id, _, end) in record.leases() {
            if let Some(Stamp::At(expiry)) = find(seen, &id).and_then(|lease| lease.stamp) {
                *end = (*end).min(translate(expiry, times.likely_now, stored.now));
            }
        }

        Some(reencode(&record, stored))
    }

    /// Adds the stamps of its unchanged leases to the text of a record that is about to be written.
    pub(crate) fn add_stamps(&self, name: &ResourceName, text: &str) -> String {
        let mut stamped = text.to_owned();
        let records = self.records.locked();
        let seen = records
            .get(name)
            .filter(|seen| seen.values().any(|lease| lease.stamp.is_some()));
        let Some(seen) = seen else { return stamped };

        // The write has no version yet, so 1 stands in for it. That affects only the tokens that
        // this write issues, whose leases are new and have no stamp.
        for (id, ..) in Record::read(text, TIME_ZERO, 1)
            .unwrap_or_default()
            .leases()
        {
            if let Some(stamp) = find(seen, &id).and_then(|lease| lease.stamp) {
                stamps::write(&mut stamped, id, stamp);
            }
        }

        stamped
    }

    /// Returns the other clients' holds that have no stamp in the last record seen.
    pub(crate) fn unstamped_holds(&self, name: &ResourceName, own_client: u64) -> Vec<LeaseId> {
        let records = self.records.locked();
        let leases = records.get(name).into_iter().flat_map(|seen| seen.values());
        let unstamped = leases
            .filter(|lease| lease.stamp.is_none())
            .map(|lease| lease.id);
        unstamped
            .filter(|id| id.token.is_some() && id.claim.client() != own_client)
            .collect()
    }

    pub(crate) fn has_seen(&self, name: &ResourceName) -> bool {
        self.records.locked().contains_key(name)
    }

    pub(crate) fn has_measured(&self, name: &ResourceName, id: &LeaseId) -> bool {
        self.records
            .locked()
            .get(name)
            .is_some_and(|seen| find(seen, id).is_some())
    }

    /// Records a write by this client, whose times count from `base`.
    pub(crate) fn on_write(&self, name: &ResourceName, text: &str, version: u64, base: Instant) {
        match Record::read(text, base, version) {
            Ok(mut record) if !record.is_idle() => track(
                &mut self.records.locked(),
                name,
                collect_leases(&mut record, text),
                base,
            ),
            _ => self.forget(name),
        }
    }

    /// Forgets a lock that is free.
    pub(crate) fn forget(&self, name: &ResourceName) {
        self.records.locked().remove(name);
    }

    /// How long the store must keep a record that is about to be written. `None` if no holder got a
    /// new lease, in which case the previous retention still applies.
    pub(crate) fn retention(&self, name: &ResourceName, text: &str) -> Option<Retention> {
        let mut record = Record::read(text, TIME_ZERO, 1).ok()?;
        let view = record.view(TIME_ZERO);
        let duration = view.holders.iter().map(|holder| holder.left).max()?;

        if view
            .holders
            .iter()
            .all(|holder| holder.state == HoldState::Cooldown)
        {
            // Only *cooldowns* are left: holds that have ended, but still block the lock for
            // `min_hold` or `lock_delay`. A non-blocking acquire cannot wait to measure them, so
            // the store should delete the record when they end. But waiters keep their order only
            // while it exists.
            return Some(if view.waiters.is_empty() {
                Retention::Exactly(duration)
            } else {
                Retention::AtLeast(duration)
            });
        }

        // A hold that this client has not measured yet is granted or renewed by this write. Without
        // such a hold, return `None`.
        record
            .leases()
            .find(|(id, ..)| id.token.is_some() && !self.has_measured(name, id))?;
        Some(Retention::AtLeast(duration))
    }
}

fn key(id: &LeaseId) -> (ClaimId, bool) {
    (id.claim, id.token.is_some())
}

fn find<'a>(seen: &'a SeenLeases, id: &LeaseId) -> Option<&'a SeenLease> {
    seen.get(&key(id)).filter(|lease| lease.id == *id)
}

/// Returns the leases of a record, each with the stamp in `text` that matches its id exactly.
fn collect_leases(record: &mut Record, text: &str) -> SeenLeases {
    let lease = |id, since, end| {
        (
            key(&id),
            SeenLease {
                id,
                since,
                end,
                stamp: None,
            },
        )
    };
    let mut seen: SeenLeases = record
        .leases()
        .map(|(id, since, end)| lease(id, *since, *end))
        .collect();

    for (id, stamp) in stamps::read(text) {
        if let Some(lease) = seen.get_mut(&key(&id)).filter(|lease| lease.id == id) {
            lease.stamp = Some(stamp);
        }
    }
    seen
}

/// Converts an instant to another clock, which shows `to` when the first clock shows `from`.
fn translate(instant: Instant, from: Instant, to: Instant) -> Instant {
    (to + instant.since(from)).before(from.since(instant))
}

fn reencode(record: &Record, stored: &Stored) -> Stored {
    let text = text::write(record, stored.now, &ClientLines::new(&stored.text, ""));
    Stored {
        time_base: stored.now,
        text,
        ..*stored
    }
}

fn track(
    records: &mut HashMap<ResourceName, SeenLeases>,
    name: &ResourceName,
    seen: SeenLeases,
    now: Instant,
) {
    // Pruning scans all records, so it runs only when their number is a power of two.
    if records.len() >= PRUNE_THRESHOLD && records.len().is_power_of_two() {
        records.retain(|_, seen| seen.values().any(|lease| now < lease.end));
    }
    records.insert(name.clone(), seen);
}

#[cfg(test)]
mod tests {
    use super::*;
    use leasehold_core::table::{ClaimRequest, Outcome, RenewRequest, Tokens};
    use leasehold_core::{
        ClaimId, ClaimOptions, ClaimReply, Grant, LeaseSpan, LeaseTerms, PermitRequest,
        ReleaseMode, RenewReply, ReqNo,
    };
    use proptest::prelude::*;
    use std::assert_matches;

    const CLIENTS: usize = 4;
    /// This client drops the stamps when it writes.
    const STAMPLESS_CLIENT: usize = 3;
    const TTL: u64 = 100;
    const ENTRY_TTL: u64 = 75;
    const MS: fn(u64) -> Duration = Duration::from_millis;

    /// Each client's clock has a different offset.
    #[derive(Default)]
    struct Client {
        leases: LeaseTracker,
        claim: u64,
        /// When each request of the claim was sent.
        sent: Vec<u64>,
        /// Until when it believes that it holds the lock.
        holds_until: u64,
    }

    fn make_stored(text: &str, write: u64, now: Instant) -> Stored {
        let version = write;
        let token_base = write;
        let text = text.to_owned();
        Stored {
            version,
            token_base,
            time_base: now,
            now,
            text,
            blocker: None,
        }
    }

    /// One record, and the clients that use it. Times are milliseconds.
    #[derive(Default)]
    struct Model {
        now: u64,
        text: String,
        version: u64,
        written: u64,
        /// True if the store timestamps its writes.
        has_clock: bool,
        drops_replies: bool,
        clients: [Client; CLIENTS],
    }

    impl Model {
        fn name() -> ResourceName {
            ResourceName::new("a").unwrap()
        }

        fn claim(&self, client: usize) -> ClaimId {
            ClaimId::new(client as u64, self.clients[client].claim)
        }

        /// Reads the record, applies `rule` to it, and writes it `delay` later.
        fn apply<R>(
            &mut self,
            client: usize,
            delay: u64,
            rule: impl FnOnce(&mut Record, Instant, &mut Tokens) -> Outcome<R>,
        ) -> R {
            let now = Instant::from_nanos((self.now + client as u64 * 1_000_000) * 1_000_000);
            let leases = &self.clients[client].leases;
            let name = Model::name();
            let current = make_stored(&self.text, self.version, now);
            // The store truncates its timestamps to 10 ms.
            let stamp = |ms: u64| Instant::from_nanos((ms + 5_000) / 10 * 10_000_000);
            let written = Some(stamp(self.written + 10));
            let store_now = stamp(self.now);
            let times = StoreTimes {
                written,
                now: store_now,
                likely_now: store_now + MS(45_000),
            };
            let current = if self.has_clock {
                leases.measure_with_clock(&name, current, times)
            } else {
                leases.measure(&name, current, |_, end, _| end)
            };
            let before = text::read(&current).unwrap();
            let mut record = before.clone();
            let Outcome { reply, grants, .. } =
                rule(&mut record, now, &mut Tokens::of_next_write());
            self.now += delay;
            if record != before {
                self.version += 16;
                self.text = text::write(&record, now, &ClientLines::new("", ""));
                self.written = self.now;
                if client != STAMPLESS_CLIENT {
                    self.text = leases.add_stamps(&name, &self.text);
                }
                if !self.drops_replies {
                    leases.on_write(&Model::name(), &self.text, self.version, now);
                }
                grants.into_iter().for_each(|grant| self.notify(grant));
            }
            reply
        }

        fn notify(&mut self, grant: Grant) {
            let client = grant.claim.client() as usize;
            let LeaseSpan::FromClaim(ReqNo(number)) = grant.bound else {
                panic!("{grant:?}")
            };
            if grant.claim == self.claim(client) {
                self.clients[client].holds_until =
                    self.clients[client].sent[number as usize] + ENTRY_TTL;
            }
        }

        /// Claims, or renews what the client holds.
        fn request(&mut self, client: usize, delay: u64) {
            let claim = self.claim(client);
            let want = PermitRequest::MUTEX;
            let sent = self.now;
            let terms = LeaseTerms {
                ttl: MS(TTL),
                lock_delay: MS(0),
                entry_ttl: MS(ENTRY_TTL),
                heartbeat_interval: MS(25),
            };
            let granted = if self.clients[client].holds_until > sent {
                let renewal = RenewRequest {
                    claim,
                    want,
                    terms,
                    detached: false,
                    tokens: 0,
                };
                let reply = self.apply(client, delay, |record, now, tokens| {
                    record.renew(now, &renewal, tokens)
                });
                assert_matches!(
                    reply,
                    RenewReply::Renewed(_),
                    "a holder lost its lock before its lease expired"
                );
                true
            } else {
                self.clients[client].sent.push(sent);
                let no = ReqNo(self.clients[client].sent.len() as u32 - 1);
                let options = ClaimOptions {
                    no,
                    first: false,
                    wait: true,
                    spare: 0,
                };
                let request = ClaimRequest {
                    claim,
                    want,
                    terms,
                    ask: options,
                };
                let reply = self.apply(client, delay, |record, now, tokens| {
                    record.claim(now, &request, tokens)
                });
                matches!(reply, ClaimReply::Granted(_))
            };
            if granted && !self.drops_replies {
                self.clients[client].holds_until = sent + TTL;
            }
        }

        /// Ends the claim, with a release or silently.
        fn end_claim(&mut self, client: usize, releases: bool) {
            let claim = self.claim(client);
            let Client {
                claim: number,
                sent,
                holds_until,
                ..
            } = &mut self.clients[client];
            *number += 1;
            *holds_until = 0;
            sent.clear();
            if releases {
                let mode = ReleaseMode::Own { keep: MS(0) };
                self.apply(client, 0, |record, now, tokens| {
                    record.release(now, (claim, mode), tokens)
                });
            }
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(500))]

        #[test]
        fn no_client_expires_lease_before_its_holder_does(
            steps in prop::collection::vec((0..CLIENTS, 0..20u64, 0..12u8, 0..40u64), 1..80),
            has_clock: bool,
        ) {
            let mut model = Model { has_clock, ..Model::default() };
            for (client, delay, action, pause) in steps {
                model.drops_replies = action == 2;
                match action {
                    0 => model.end_claim(client, true),
                    1 => model.end_claim(client, false),
                    _ => model.request(client, delay),
                }
                let holders = model.clients.iter().filter(|client| client.holds_until > model.now).count();
                prop_assert!(holders <= 1, "{holders} holders at once");
                model.now += pause;
            }
        }
    }

    #[test]
    fn dead_lease_expires_after_one_ttl_despite_other_writes() {
        let mut model = Model::default();
        model.request(0, 0);
        model.now += 90;
        let first_seen = model.now;
        while model.now < first_seen + TTL {
            model.request(1, 0);
            model.request(2, 0);
            assert_eq!(model.clients[1].holds_until, 0);
            model.now += 20;
        }
        model.request(1, 0);
        assert!(model.clients[1].holds_until > model.now);
    }

    #[test]
    fn expired_leases_are_forgotten() {
        let mut model = Model::default();
        let leases = LeaseTracker::default();
        model.request(0, 0);
        for number in 0..10_000 {
            let name = ResourceName::new(&format!("{number}")).unwrap();
            let now = Instant::from_nanos(number * 1_000_000);
            leases.measure(&name, make_stored(&model.text, 16, now), |_, end, _| end);
        }
        assert!(
            leases.records.locked().len() < 2100,
            "{}",
            leases.records.locked().len()
        );
    }
}
