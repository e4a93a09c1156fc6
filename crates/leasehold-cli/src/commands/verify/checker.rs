//! Judges a history. It has no I/O and no clock, and shares no code with the lock.
//!
//! The *history* has every hold that the workers of `leasehold verify` saw, and the *disturbances*:
//! periods in which a process was paused, the host stalled or the store was slow. A disturbance can
//! excuse a lost lock, but never two holders or a wrong token.
//!
//! A hold counts only for the time in which its guard was seen to report it. A worker writes the
//! end of a hold to its socket before it releases, so a kill in between cannot make the hold look
//! longer. A killed or paused holder counts until its own last deadline, which is exactly what the
//! store promises.
//!
//! An expired lease is excused if a timer or a non-blocking acquire took over a sixteenth of the
//! TTL during that lease, since a holder is only promised its lock on a responsive store.
//!
//! Witnesses last at most `max_ttl` on Redlock, and 10 s with a fallback. These stores recover by
//! waiting until all leases have expired, so a longer outage only adds a note.
//!
//! A fault in a batch rarely gives one lock two holders, but it repeats a token far more often. So
//! every grant is compared with every other, wherever the store has one token order.

use super::history::{Cause, Disturbance, FinalState, Hold, HoldEnding, RunHistory, WitnessKind};
use serde::Serialize;

/// What the store promises, besides what every store does.
#[derive(Clone, Copy, Debug)]
pub struct Promises {
    /// Tokens are unique and increase across all locks.
    pub has_one_token_order: bool,
    /// An outage may end a hold early, since the store then grants nothing until it has expired.
    pub may_drop_locks_in_outage: bool,
    /// The TTL of every hold.
    pub ttl_ns: u64,
}

/// A property of a history.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Property {
    /// The holders of a lock never have more permits than it has.
    Exclusion,
    /// Each lock's tokens are unique, and increase.
    TokensPerLock,
    /// No two locks share a token.
    UniqueTokens,
    /// A request gets a larger token than every hold that had started before it, on any lock.
    TokensAcrossLocks,
    /// No hold is lost, unless a disturbance excuses it.
    NoLoss,
    /// Every lock is free after the load.
    FreeAtEnd,
}

/// Evidence that a property does not hold.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    pub property: Property,
    pub message: String,
    pub holds: Vec<Hold>,
}

/// How many holds were lost for a reason that is not the lock's fault.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct ExcusedLosses {
    pub paused: u64,
    pub host: u64,
    pub store: u64,
}

/// The result of all checks.
#[derive(Clone, Debug, Default)]
pub struct Judgement {
    pub violations: Vec<Violation>,
    pub excused_losses: ExcusedLosses,
    /// For how long some process was stalled, other than by a pause.
    pub host_stalled_ns: u64,
    /// For how long some request was slow or failing.
    pub store_unavailable_ns: u64,
}

/// Checks every property that the store promises.
pub fn judge(history: &RunHistory, promises: Promises) -> Judgement {
    let mut disturbances = without_effects_of_pauses(&history.disturbances);
    disturbances.extend(&history.witnesses.outages);
    let mut judgement = Judgement {
        host_stalled_ns: total_time(&disturbances, Cause::Host),
        store_unavailable_ns: total_time(&disturbances, Cause::Store),
        ..Judgement::default()
    };

    let mut holds: Vec<&Hold> = history.holds.iter().collect();
    holds.retain(|hold| hold.was_held());
    holds.sort_by_key(|hold| hold.from_ns);
    if promises.has_one_token_order {
        judgement.check_tokens_across_locks(&holds);
    }

    // The sort is stable, so the holds of each lock stay in the order of their starts.
    holds.sort_by_key(|hold| hold.lock);
    for holds_of_lock in holds.chunk_by(|a, b| a.lock == b.lock) {
        judgement.check_exclusion(holds_of_lock);
        judgement.check_tokens_of_lock(holds_of_lock);
    }

    for hold in &history.holds {
        judgement.check_ending(hold, &disturbances, promises);
    }

    // Nothing excuses these, since each had a second holder.
    for witness in &history.witnesses.lost {
        let message = match witness.kind {
            WitnessKind::Held => {
                "the store lost a witness lock or expired it early, and granted it again"
            }
            WitnessKind::Reservation => "the store lost a reservation, and granted its lock again",
            WitnessKind::Cooldown => "the store lost a cooldown, and granted its lock again",
        };
        judgement.report(Property::NoLoss, message, &[&witness.hold]);
    }

    if let FinalState::Taken { name, holder } = &history.final_state {
        let message = format!("{name} is still taken: {holder}");
        judgement.report(Property::FreeAtEnd, &message, &[]);
    }

    judgement
}

// Each of these checks takes holds in the order of their starts.
impl Judgement {
    fn check_exclusion(&mut self, holds: &[&Hold]) {
        let mut open: Vec<&Hold> = Vec::new();
        for hold in holds {
            open.retain(|earlier| earlier.until_ns > hold.from_ns);
            open.push(hold);

            let permits: u64 = open.iter().map(|hold| u64::from(hold.permits)).sum();
            if permits > u64::from(hold.capacity) {
                self.report(Property::Exclusion, "a lock had too many holders", &open);
            }
        }
    }

    /// Checks that one lock's tokens are unique, and rise between holds that exclude each other.
    fn check_tokens_of_lock(&mut self, holds: &[&Hold]) {
        const DECREASED: &str = "a lock's token decreased";

        for pair in equal_tokens(holds) {
            let message = "a lock was granted twice with one token";
            self.report(Property::TokensPerLock, message, &pair);
        }

        let mut largest: Option<&Hold> = None;
        let mut largest_exclusive: Option<&Hold> = None;
        for hold in holds {
            // An exclusive hold must have a larger token than all earlier holds. A shared one need
            // only exceed the exclusive ones, since it may overlap with the others.
            let rival = if hold.is_exclusive() {
                largest
            } else {
                largest_exclusive
            };
            if let Some(rival) = rival
                && rival.token > hold.token
            {
                self.report(Property::TokensPerLock, DECREASED, &[rival, hold]);
            }

            largest = Some(with_larger_token(largest, hold));
            if hold.is_exclusive() {
                largest_exclusive = Some(with_larger_token(largest_exclusive, hold));
            }
        }

        // Holders that share a lock may see their grants in any order. Their tokens must increase
        // only if one hold had started before the other was requested.
        let mut shared = holds.to_vec();
        shared.retain(|hold| !hold.is_exclusive());
        for pair in decreasing_tokens(&shared) {
            self.report(Property::TokensPerLock, DECREASED, &pair);
        }
    }

    fn check_tokens_across_locks(&mut self, holds: &[&Hold]) {
        for pair in equal_tokens(holds) {
            if pair[0].lock != pair[1].lock {
                let message = "two locks were granted with one token";
                self.report(Property::UniqueTokens, message, &pair);
            }
        }

        for pair in decreasing_tokens(holds) {
            if pair[0].lock != pair[1].lock {
                let message = "a later request for another lock got a smaller token";
                self.report(Property::TokensAcrossLocks, message, &pair);
            }
        }
    }

    fn check_ending(&mut self, hold: &Hold, disturbances: &[Disturbance], promises: Promises) {
        let message = match hold.ending {
            HoldEnding::Released | HoldEnding::Killed => return,
            HoldEnding::Expired => {
                "a lease expired, although its holder and the store were responsive"
            }
            HoldEnding::Dropped => "the store lost a lock before its lease expired",
        };

        // A disturbance can keep a holder from renewing. It does not excuse a store that drops a
        // lock before its deadline, since that allows two holders.
        let is_excusable = hold.ending == HoldEnding::Expired || promises.may_drop_locks_in_outage;
        match excuse(hold, disturbances, promises.ttl_ns) {
            Some(Cause::Pause) if is_excusable => self.excused_losses.paused += 1,
            Some(Cause::Host) if is_excusable => self.excused_losses.host += 1,
            Some(Cause::Store) if is_excusable => self.excused_losses.store += 1,
            _ => self.report(Property::NoLoss, message, &[hold]),
        }
    }

    fn report(&mut self, property: Property, message: &str, holds: &[&Hold]) {
        self.violations.push(Violation {
            property,
            message: message.into(),
            holds: holds.iter().map(|hold| **hold).collect(),
        });
    }
}

fn equal_tokens<'a>(holds: &[&'a Hold]) -> Vec<[&'a Hold; 2]> {
    let mut by_token = holds.to_vec();
    by_token.sort_by_key(|hold| hold.token);

    by_token
        .windows(2)
        .filter(|pair| pair[0].token == pair[1].token)
        .map(|pair| [pair[0], pair[1]])
        .collect()
}

/// Finds the holds with a smaller token than one that had started before they were requested.
fn decreasing_tokens<'a>(holds: &[&'a Hold]) -> Vec<[&'a Hold; 2]> {
    let mut largest_so_far: Vec<&Hold> = Vec::new();
    for hold in holds {
        largest_so_far.push(with_larger_token(largest_so_far.last().copied(), hold));
    }

    let mut pairs = Vec::new();
    // After a hand-off inside a client, the token may have been reserved before the request.
    for &hold in holds.iter().filter(|hold| !hold.may_be_handed_off) {
        let earlier_count = holds.partition_point(|other| other.from_ns < hold.requested_ns);
        if let Some(&earlier) = largest_so_far[..earlier_count].last()
            && earlier.token > hold.token
        {
            pairs.push([earlier, hold]);
        }
    }
    pairs
}

fn with_larger_token<'a>(largest: Option<&'a Hold>, hold: &'a Hold) -> &'a Hold {
    match largest {
        Some(largest) if largest.token > hold.token => largest,
        _ => hold,
    }
}

/// Returns what disturbed the last lease of a lost hold. A pause affects only its own process.
fn excuse(hold: &Hold, disturbances: &[Disturbance], ttl_ns: u64) -> Option<Cause> {
    let lease_start_ns = hold.until_ns.saturating_sub(ttl_ns);
    let has_occurred = |cause: &Cause| {
        disturbances.iter().any(|disturbance| {
            disturbance.cause == *cause
                && (*cause != Cause::Pause || disturbance.pid == hold.pid)
                && disturbance.overlaps(lease_start_ns, hold.until_ns)
        })
    };

    [Cause::Pause, Cause::Host, Cause::Store]
        .into_iter()
        .find(has_occurred)
}

/// A paused process sees late timers and slow requests, which say nothing about host or store.
fn without_effects_of_pauses(disturbances: &[Disturbance]) -> Vec<Disturbance> {
    let mut pauses = disturbances.to_vec();
    pauses.retain(|disturbance| disturbance.cause == Cause::Pause);

    let is_effect = |other: &Disturbance| {
        let is_cause = |pause: &Disturbance| {
            pause.pid == other.pid && pause.overlaps(other.from_ns, other.until_ns)
        };
        other.cause != Cause::Pause && pauses.iter().any(is_cause)
    };

    let mut remaining = disturbances.to_vec();
    remaining.retain(|disturbance| !is_effect(disturbance));
    remaining
}

/// Returns for how long at least one disturbance had this cause.
fn total_time(disturbances: &[Disturbance], cause: Cause) -> u64 {
    let mut periods = disturbances.to_vec();
    periods.retain(|period| period.cause == cause);
    periods.sort_by_key(|period| period.from_ns);

    let mut total_ns = 0;
    let mut counted_until_ns = 0;
    for period in periods {
        let from_ns = period.from_ns.max(counted_until_ns);
        total_ns += period.until_ns.saturating_sub(from_ns);
        counted_until_ns = counted_until_ns.max(period.until_ns);
    }
    total_ns
}

#[cfg(test)]
mod tests {
    use super::super::history::HoldKind;
    use super::*;
    use std::ops::Range;

    const PROMISES: Promises = Promises {
        has_one_token_order: true,
        may_drop_locks_in_outage: false,
        ttl_ns: 100,
    };

    /// Returns a hold of process 1 that was requested just before it started.
    fn mutex(lock: u64, token: u64, time: Range<u64>) -> Hold {
        Hold {
            pid: 1,
            lock,
            kind: HoldKind::Mutex,
            permits: 1,
            capacity: 1,
            token,
            may_be_handed_off: false,
            requested_ns: time.start - 1,
            from_ns: time.start,
            until_ns: time.end,
            is_renewed: false,
            ending: HoldEnding::Released,
        }
    }

    fn permits_of_three(permits: u32, token: u64, time: Range<u64>) -> Hold {
        Hold {
            kind: HoldKind::Semaphore,
            permits,
            capacity: 3,
            ..mutex(0, token, time)
        }
    }

    fn disturbance(cause: Cause, pid: u32, time: Range<u64>) -> Disturbance {
        Disturbance {
            cause,
            pid,
            from_ns: time.start,
            until_ns: time.end,
        }
    }

    fn history(holds: &[Hold]) -> RunHistory {
        RunHistory {
            holds: holds.to_vec(),
            ..RunHistory::default()
        }
    }

    /// Returns a history in which process 1 loses a lock at 500.
    fn loss(ending: HoldEnding, disturbances: &[Disturbance]) -> RunHistory {
        let hold = Hold {
            ending,
            ..mutex(0, 1, 10..500)
        };
        RunHistory {
            disturbances: disturbances.to_vec(),
            ..history(&[hold])
        }
    }

    fn violated(history: &RunHistory, promises: Promises) -> Vec<Property> {
        let violations = judge(history, promises).violations;
        violations.iter().map(|found| found.property).collect()
    }

    #[test]
    fn correct_history_has_no_violation() {
        let holds = [
            mutex(1, 4, 20..30),
            mutex(1, 1, 10..20),
            permits_of_three(2, 2, 12..40),
            permits_of_three(1, 3, 15..40),
        ];

        assert_eq!(violated(&history(&holds), PROMISES), []);
    }

    #[test]
    fn overlap_is_reported_with_both_holds() {
        let holds = [mutex(0, 1, 10..21), mutex(0, 2, 20..30)];

        let violations = judge(&history(&holds), PROMISES).violations;

        assert_eq!(violations.len(), 1);
        assert_eq!(violations[0].property, Property::Exclusion);
        assert_eq!(violations[0].holds, holds);
    }

    #[test]
    fn permits_beyond_capacity_are_reported() {
        let holds = [
            permits_of_three(2, 1, 10..40),
            permits_of_three(1, 2, 15..40),
            permits_of_three(1, 3, 20..40),
        ];

        assert_eq!(violated(&history(&holds), PROMISES), [Property::Exclusion]);
    }

    #[test]
    fn grant_that_was_never_seen_as_held_overlaps_nothing() {
        let holds = [mutex(0, 2, 10..40), mutex(0, 1, 20..20)];

        assert_eq!(violated(&history(&holds), PROMISES), []);
    }

    #[test]
    fn smaller_or_equal_token_of_one_lock_is_reported() {
        let pairs = [
            [mutex(0, 2, 10..20), mutex(0, 1, 30..40)],
            [mutex(0, 2, 10..20), mutex(0, 2, 30..40)],
            [
                permits_of_three(3, 2, 10..20),
                permits_of_three(1, 1, 30..40),
            ],
            [
                permits_of_three(1, 2, 10..20),
                permits_of_three(3, 1, 30..40),
            ],
            [
                permits_of_three(1, 2, 10..20),
                permits_of_three(1, 1, 30..40),
            ],
        ];

        for holds in pairs {
            let found = violated(&history(&holds), PROMISES);
            assert_eq!(found, [Property::TokensPerLock], "{holds:?}");
        }
    }

    #[test]
    fn concurrent_requests_may_get_tokens_in_any_order() {
        let slow = Hold {
            requested_ns: 5,
            ..permits_of_three(1, 1, 30..40)
        };
        let holds = [permits_of_three(1, 2, 10..40), mutex(1, 3, 20..40), slow];

        assert_eq!(violated(&history(&holds), PROMISES), []);
    }

    #[test]
    fn tokens_of_two_locks_are_compared_only_if_promised() {
        let per_lock = Promises {
            has_one_token_order: false,
            ..PROMISES
        };

        for (token, property) in [
            (2, Property::UniqueTokens),
            (1, Property::TokensAcrossLocks),
        ] {
            let history = history(&[mutex(0, 2, 10..20), mutex(1, token, 30..40)]);
            assert_eq!(violated(&history, PROMISES), [property]);
            assert_eq!(violated(&history, per_lock), []);
        }
    }

    #[test]
    fn hand_off_may_use_token_that_was_reserved_earlier() {
        let handed_off = Hold {
            may_be_handed_off: true,
            ..mutex(1, 1, 30..40)
        };
        let holds = [mutex(0, 2, 10..20), handed_off];

        assert_eq!(violated(&history(&holds), PROMISES), []);
    }

    #[test]
    fn loss_of_healthy_holder_is_reported() {
        let unrelated = [
            disturbance(Cause::Store, 1, 100..399),
            disturbance(Cause::Host, 1, 501..600),
            disturbance(Cause::Pause, 2, 400..500),
            disturbance(Cause::Host, 2, 390..510),
        ];

        let found = violated(&loss(HoldEnding::Expired, &unrelated), PROMISES);

        assert_eq!(found, [Property::NoLoss]);
    }

    #[test]
    fn disturbed_expiry_is_counted_by_its_cause() {
        for (cause, expected) in [
            (Cause::Pause, [1, 0, 0]),
            (Cause::Host, [0, 1, 0]),
            (Cause::Store, [0, 0, 1]),
        ] {
            let history = loss(HoldEnding::Expired, &[disturbance(cause, 1, 420..480)]);

            let judgement = judge(&history, PROMISES);

            let losses = judgement.excused_losses;
            assert_eq!([losses.paused, losses.host, losses.store], expected);
            assert_eq!(judgement.violations, []);
        }
    }

    #[test]
    fn outage_excuses_dropped_lock_only_if_that_is_safe() {
        let history = loss(
            HoldEnding::Dropped,
            &[disturbance(Cause::Store, 1, 420..480)],
        );
        let with_quarantine = Promises {
            may_drop_locks_in_outage: true,
            ..PROMISES
        };

        assert_eq!(violated(&history, PROMISES), [Property::NoLoss]);
        assert_eq!(violated(&history, with_quarantine), []);
    }

    #[test]
    fn lock_that_stays_taken_is_reported() {
        let final_state = FinalState::Taken {
            name: "a".into(),
            holder: "held by b".into(),
        };
        let history = RunHistory {
            final_state,
            ..RunHistory::default()
        };

        assert_eq!(violated(&history, PROMISES), [Property::FreeAtEnd]);
    }

    #[test]
    fn overlapping_outages_are_counted_once() {
        let disturbances = [
            disturbance(Cause::Store, 1, 10..40),
            disturbance(Cause::Store, 2, 20..30),
            disturbance(Cause::Store, 2, 35..50),
            disturbance(Cause::Host, 2, 70..75),
        ];

        let judgement = judge(&loss(HoldEnding::Released, &disturbances), PROMISES);

        assert_eq!(judgement.store_unavailable_ns, 40);
        assert_eq!(judgement.host_stalled_ns, 5);
    }
}
