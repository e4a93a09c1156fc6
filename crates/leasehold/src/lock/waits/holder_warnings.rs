//! Warns of a wait that has seen the same holder for a long time.

use super::cycle::describe_process;
use super::long_wait::{LongWait, WaitEvent};
use crate::driver::Driver;
use crate::engine::{ClaimInfo, ClaimState, ClientInfo};
use crate::runtime::Unpoisoned;
use futures_util::future::join_all;
use leasehold_core::{Instant, ResourceName};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// A wait and a hold that both last longer get a warning.
pub(super) const LONG_HOLD_LIMIT: Duration = Duration::from_secs(30);

/// The time between two warnings about one lock.
const WARNING_INTERVAL: Duration = Duration::from_mins(10);

/// The shortest time between two reads of one lock.
const MIN_READ_INTERVAL: Duration = Duration::from_secs(5);

/// How many locks are read per poll of the detector.
const MAX_LOCKS_PER_POLL: usize = 32;

/// How many of a pool's members are read.
const MAX_READ_MEMBERS: usize = 8;

/// How many of the caller's own locks a warning names.
const MAX_NAMED_LOCKS: usize = 8;

#[derive(Default)]
pub(super) struct HolderWarnings {
    /// Until when each lock is neither read nor warned about.
    quiet_until: Mutex<BTreeMap<ResourceName, Instant>>,
}

impl HolderWarnings {
    /// Returns the waits to [explain](HolderWarnings::explain) now, at most one per lock.
    pub(super) fn due(&self, waits: &[Arc<LongWait>], now: Instant) -> Vec<Arc<LongWait>> {
        self.quiet_until.locked().retain(|_, until| *until > now);

        let is_due = |wait: &&Arc<LongWait>| {
            now.since(wait.began_at) >= LONG_HOLD_LIMIT
                && wait.caller.has_log()
                && !wait.caller.facts().is_standby
                && self.reserve(wait.demand.name(), now, MIN_READ_INTERVAL)
        };
        let due = waits.iter().filter(is_due);
        due.take(MAX_LOCKS_PER_POLL).cloned().collect()
    }

    /// Returns true if the caller may warn about this lock now.
    pub(super) fn may_warn(&self, name: &ResourceName, now: Instant) -> bool {
        self.reserve(name, now, WARNING_INTERVAL)
    }

    fn reserve(&self, name: &ResourceName, now: Instant, duration: Duration) -> bool {
        let mut quiet_until = self.quiet_until.locked();
        let is_free = quiet_until.get(name).is_none_or(|until| *until <= now);
        if is_free {
            quiet_until.insert(name.clone(), now + duration);
        }
        is_free
    }

    /// Warns if the wait's lock has had one holder for long. Otherwise plans the next read for when
    /// the oldest one would have.
    pub(super) async fn explain(&self, driver: &Driver, wait: &LongWait) {
        let names = wait.demand.locks().iter().take(MAX_READ_MEMBERS);
        let locks = join_all(names.map(|name| driver.inspect(name))).await;

        let mut holds = Vec::new();
        for lock in locks.iter().flatten() {
            let with_age = |holder| (age_of(driver, holder), &lock.resource, holder);
            holds.extend(lock.holders.iter().map(with_age));
        }
        let Some((age, name, holder)) = holds.into_iter().max_by_key(|(age, ..)| *age) else {
            return;
        };

        let now = driver.runtime().now();
        let mut quiet_for = LONG_HOLD_LIMIT.saturating_sub(age);
        if quiet_for.is_zero() {
            quiet_for = WARNING_INTERVAL;
            let hold = describe_hold(holder, age, driver.client_info());
            wait.send(WaitEvent::Warning(warning(wait, name, &hold, now)));
        }

        let until = now + quiet_for.max(MIN_READ_INTERVAL);
        let name = wait.demand.name().clone();
        self.quiet_until.locked().insert(name, until);
    }
}

/// The tasks of this client pass one claim on, so the store does not know the age of their holds.
/// Nor does it know that of another library's lock, which counts as old.
fn age_of(driver: &Driver, holder: &ClaimInfo) -> Duration {
    let Some(claim) = holder.claim else {
        return LONG_HOLD_LIMIT;
    };

    let now = driver.runtime().now();
    let own_age = driver.hold_of(claim).map(|own| now.since(own.granted_at()));
    own_age.or(holder.since).unwrap_or_default()
}

fn describe_hold(holder: &ClaimInfo, age: Duration, reader: &ClientInfo) -> String {
    if holder.claim.is_none() {
        return "held by a client of another library".into();
    }

    let process = holder.client_info();
    let process = process.map_or("an unknown client".into(), |process| {
        describe_process(process, reader)
    });
    let seconds = age.as_secs();
    match holder.state {
        ClaimState::Cooldown => format!("in cooldown after a hold of {process}"),
        ClaimState::Detached => format!("detached by {process}, and held for {seconds} s"),
        _ => format!("held by {process} for {seconds} s"),
    }
}

fn warning(wait: &LongWait, held: &ResourceName, hold: &str, now: Instant) -> String {
    let name = wait.demand.name();
    let subject = if held == name {
        "it".into()
    } else {
        format!("its member {held:?}")
    };
    let waited = now.since(wait.began_at).as_secs();
    let mut text = format!("still waiting for {name:?} after {waited} s: {subject} is {hold}");

    let own = wait.held_names(now);
    if !own.is_empty() {
        let named = own.iter().take(MAX_NAMED_LOCKS);
        let named: Vec<String> = named.map(|name| format!("{name:?}")).collect();
        text += &format!("; the caller holds {}", named.join(", "));
    }
    if own.len() > MAX_NAMED_LOCKS {
        text += &format!(" and {} more", own.len() - MAX_NAMED_LOCKS);
    }
    text
}
