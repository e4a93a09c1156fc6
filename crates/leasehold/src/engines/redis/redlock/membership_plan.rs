//! Decides from the servers' membership records which of them vote, without any I/O.
//!
//! `membership.rs` reads a `Status` from each server, and carries out the `Action` that is decided
//! here. A record is valid only for the *run id*, which Redis changes at each start, that it was
//! written for. A server that has restarted or lost its record may have forgotten its votes, so it
//! is *quarantined*: it does not vote until the longest possible lease has expired.
//!
//! A *ballot* is the number of a voting round, and becomes the fencing token. Clients draw ballots
//! from the servers' clocks, in µs.

use leasehold_core::Instant;
use leasehold_core::quorum::majority;
use leasehold_wire::quorum::{MemberState, Membership};
use std::collections::BTreeSet;
use std::time::Duration;

#[derive(Clone, Debug)]
pub(super) struct Status {
    /// The server's run id.
    pub(super) run: String,
    /// Its clock, in µs since 1970.
    pub(super) time_us: u64,
    /// The largest token that it has accepted.
    pub(super) max_token: u64,
    pub(super) record: Option<Membership>,
    /// The quorum's id, followed by the names of its servers.
    pub(super) names: String,
}

impl Status {
    pub(super) fn names_of(&self, quorum: &str) -> impl Iterator<Item = &str> {
        self.names
            .strip_prefix(quorum)
            .unwrap_or_default()
            .split_ascii_whitespace()
    }
}

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Action {
    /// The server votes under this record.
    Votes(Membership),
    /// Replace the record that was read with this one.
    Write(Membership),
    /// The server is quarantined for this long.
    Wait(Duration),
    /// The server cannot vote until this misconfiguration is fixed.
    Reject(String),
    /// It is not yet known whether the server votes.
    Unknown,
}

/// The quorum under which this client has last seen a server vote. If all servers lose their
/// records, only this shows that they are not new.
#[derive(Debug, Default)]
pub(super) struct EarlierQuorum {
    pub(super) record: Option<Membership>,
    /// Until when its leases may last, if other clients have replaced it with a new quorum.
    leases_end_at: Option<Instant>,
}

impl EarlierQuorum {
    /// Remembers the quorum that votes. While the leases of a replaced one may last, none does.
    pub(super) fn update(&mut self, actions: &mut [Action], now: Instant) {
        for action in actions {
            let Action::Votes(record) = action else {
                continue;
            };
            if let Some(earlier) = self.record.replace(record.clone())
                && earlier.quorum != record.quorum
            {
                self.leases_end_at = Some(now + quarantine(earlier.max_ttl));
            }

            if let Some(end) = self.leases_end_at.filter(|end| now < *end) {
                *action = Action::Wait(end.since(now));
            }
        }
    }
}

/// The longest lease, plus 1 % for the drift between two clocks, plus a second for the rounding of
/// a server's clock.
fn quarantine(max_ttl: Duration) -> Duration {
    max_ttl + max_ttl / 100 + Duration::from_secs(1)
}

/// Decides the action for each server. A quorum is created in two phases: all servers get a
/// non-voting record, then all vote. So while none votes, a server without a record is new, unless
/// this client has seen an `earlier` quorum.
pub(super) fn plan_all(
    addrs: &[&str],
    max_ttl: Duration,
    statuses: &[Option<Status>],
    earlier: Option<&Membership>,
) -> Vec<Action> {
    let in_use = || {
        let records = statuses
            .iter()
            .flatten()
            .filter_map(|status| status.record.as_ref());
        records.filter(|record| record.state != MemberState::New)
    };

    // Follow the quorum that most servers belong to, so that a stray server of another quorum is
    // the one that gets rejected.
    let active = in_use().max_by_key(|record| {
        in_use()
            .filter(|other| other.quorum == record.quorum)
            .count()
    });

    // A server that leaves its quarantine stores this number in its record, and clients then use
    // only larger ballots. It includes the clocks, because a forgotten ballot may be on none of the
    // servers that replied. That ballot was drawn from a clock before the quarantine, so the clocks
    // have passed it.
    let max_token = statuses
        .iter()
        .flatten()
        .map(|status| status.max_token.max(status.time_us))
        .max()
        .unwrap_or(0);

    let mut clocks: Vec<u64> = statuses
        .iter()
        .flatten()
        .map(|status| status.time_us)
        .collect();
    clocks.sort_unstable();

    let names_of = |quorum| {
        statuses
            .iter()
            .flatten()
            .flat_map(|status| status.names_of(quorum))
            .collect::<BTreeSet<&str>>()
    };

    let decide = |i: usize, status: &Status| {
        let duplicate = statuses[..i]
            .iter()
            .position(|other| other.as_ref().is_some_and(|other| other.run == status.run));
        if let Some(duplicate) = duplicate {
            return Action::Reject(format!(
                "{} and {} are the same server: each server has one vote",
                addrs[duplicate], addrs[i]
            ));
        }

        // A server without a record of the active quorum may only join under one of its stored
        // names. Otherwise clients with different lists of servers could each find a majority.
        if let Some(active) = active
            && status.record.as_ref().is_none_or(|record| {
                record.state == MemberState::New && record.quorum != active.quorum
            })
            && let names = names_of(&active.quorum)
            && !names.contains(addrs[i])
        {
            return Action::Reject(format!(
                "{} is not one of the servers of this quorum ({}): all clients must name the same servers; to change them, stop all \
                clients first",
                addrs[i],
                names.into_iter().collect::<Vec<_>>().join(" ")
            ));
        }

        match active.or(earlier) {
            Some(quorum) => {
                let nodes = addrs.len();
                let active = ActiveQuorum {
                    quorum,
                    nodes,
                    max_ttl,
                    max_token,
                    clocks: &clocks,
                };
                active.decide(addrs[i], status)
            }
            None => plan_creation(statuses, max_ttl, status),
        }
    };

    let actions = statuses.iter().enumerate().map(|(i, status)| {
        status
            .as_ref()
            .map_or(Action::Unknown, |status| decide(i, status))
    });
    actions.collect()
}

/// Decides for one server while no quorum is active. It first gets a `New` record. Once all servers
/// have one, each gets a record under which it votes.
fn plan_creation(statuses: &[Option<Status>], max_ttl: Duration, status: &Status) -> Action {
    let runs: BTreeSet<&str> = statuses
        .iter()
        .flatten()
        .map(|status| status.run.as_str())
        .collect();

    // Creating a quorum needs a reply from every server, and no server may appear twice.
    if runs.len() < statuses.len() {
        return Action::Unknown;
    }

    // All clients of these servers derive the same id, so they can create the quorum concurrently.
    let quorum = runs
        .iter()
        .map(|run| run.get(..8).unwrap_or(run))
        .collect::<Vec<_>>()
        .join("-");
    let record = |run: &str, state| Membership {
        quorum: quorum.clone(),
        nodes: statuses.len(),
        max_ttl,
        run: run.to_owned(),
        state,
    };

    let is_ready =
        |status: &Status| status.record.as_ref() == Some(&record(&status.run, MemberState::New));
    if statuses.iter().flatten().all(is_ready) {
        return Action::Write(record(&status.run, MemberState::Votes(0)));
    }

    if is_ready(status) {
        Action::Unknown
    } else {
        Action::Write(record(&status.run, MemberState::New))
    }
}

/// A quorum that has started to vote, and what this client knows about it.
struct ActiveQuorum<'a> {
    quorum: &'a Membership,
    /// The number of servers in the URL.
    nodes: usize,
    max_ttl: Duration,
    /// The largest token that any server may have accepted.
    max_token: u64,
    /// The clocks of the servers that replied, in ascending order.
    clocks: &'a [u64],
}

impl ActiveQuorum<'_> {
    fn decide(&self, addr: &str, status: &Status) -> Action {
        let ActiveQuorum {
            quorum: active,
            nodes,
            max_ttl,
            max_token,
            clocks,
        } = *self;

        if active.nodes != nodes {
            return Action::Reject(format!(
                "the quorum of {addr} has {} servers, and the URL names {nodes}: all clients must name the same servers",
                active.nodes
            ));
        }
        if active.max_ttl != max_ttl {
            return Action::Reject(format!(
                "the quorum was created with ?max_ttl={}ms, but the URL has {}ms: all clients must use the same value",
                active.max_ttl.as_millis(),
                max_ttl.as_millis()
            ));
        }

        let with_state = |state| Membership {
            run: status.run.clone(),
            state,
            ..active.clone()
        };

        let quarantine = quarantine(max_ttl);
        // A server's clock is often set just after it starts. With these ranks, a minority of wrong
        // clocks can neither start a quarantine too early nor end it too early. A majority of the
        // clocks is at or before `start_us`, and a majority is at or after `now_us`.
        let start_us = || clocks[majority(nodes) - 1];
        let now_us = || clocks[clocks.len() - majority(nodes)];

        match &status.record {
            // The server has never voted, so it may start at once. If the run id differs, it may
            // have voted and then restarted from older data, so this arm does not apply.
            Some(Membership {
                state: MemberState::New,
                run,
                quorum,
                ..
            }) if *run == status.run && *quorum == active.quorum => {
                Action::Write(with_state(MemberState::Votes(0)))
            }
            Some(record) if record.quorum != active.quorum && record.state != MemberState::New => {
                Action::Reject(format!(
                    "{addr} belongs to another quorum than the other servers in the URL"
                ))
            }
            Some(record)
                if record.run == status.run && matches!(record.state, MemberState::Votes(_)) =>
            {
                Action::Votes(record.clone())
            }
            // Starting or ending a quarantine needs the clocks of a majority.
            _ if clocks.len() < majority(nodes) => Action::Wait(quarantine),
            Some(Membership {
                state: MemberState::Quarantined(until_us),
                run,
                ..
            }) if *run == status.run => match until_us.saturating_sub(now_us()) {
                0 => Action::Write(with_state(MemberState::Votes(max_token))),
                left_us => Action::Wait(Duration::from_micros(left_us)),
            },

            // The server has restarted or lost its record, so it may have forgotten votes.
            _ => {
                let quarantine_us = u64::try_from(quarantine.as_micros()).unwrap_or(u64::MAX);
                Action::Write(with_state(MemberState::Quarantined(
                    start_us().saturating_add(quarantine_us),
                )))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::assert_matches;

    const MAX_TTL: Duration = Duration::from_mins(1);
    const ADDRS: [&str; 3] = ["a", "b", "c"];

    struct Servers([Option<Status>; 3]);

    impl Servers {
        fn new() -> Servers {
            Servers(["r1", "r2", "r3"].map(|run| {
                Some(Status {
                    run: run.to_owned(),
                    time_us: 1_000,
                    max_token: 0,
                    record: None,
                    names: String::new(),
                })
            }))
        }

        /// Applies the writes, on the servers whose record is still the one that was read.
        fn apply(&mut self, snapshot: &[Option<Status>; 3], actions: &[Action]) {
            for ((server, old), action) in self.0.iter_mut().zip(snapshot).zip(actions) {
                if let (Some(server), Some(old), Action::Write(new)) = (server, old, action)
                    && server.record == old.record
                {
                    server.record = Some(new.clone());
                }
            }
        }

        fn plan(&self) -> Vec<Action> {
            plan_all(&ADDRS, MAX_TTL, &self.0, None)
        }

        fn set_names(&mut self, names: &str) {
            for server in self.0.iter_mut().flatten() {
                server.names = format!("{} {names}", server.record.as_ref().unwrap().quorum);
            }
        }

        fn advance(&mut self, time: Duration) {
            self.0
                .iter_mut()
                .flatten()
                .for_each(|server| server.time_us += u64::try_from(time.as_micros()).unwrap());
        }

        fn settle(&mut self) -> Vec<Action> {
            for _ in 0..8 {
                let snapshot = self.0.clone();
                let actions = self.plan();
                if !actions
                    .iter()
                    .any(|action| matches!(action, Action::Write(_)))
                {
                    return actions;
                }
                self.apply(&snapshot, &actions);
            }
            panic!("the records never settle: {:?}", self.0);
        }

        fn created() -> Servers {
            let mut servers = Servers::new();
            assert!(
                servers
                    .settle()
                    .iter()
                    .all(|action| matches!(action, Action::Votes(_)))
            );
            servers.set_names("a b c");
            servers
        }
    }

    #[test]
    fn client_that_knew_the_quorum_quarantines_empty_servers() {
        let earlier = Servers::created().0[0].take().unwrap().record;

        let actions = plan_all(&ADDRS, MAX_TTL, &Servers::new().0, earlier.as_ref());

        for action in actions {
            let Action::Write(Membership { state, .. }) = action else {
                panic!("{action:?}");
            };
            assert_matches!(state, MemberState::Quarantined(_));
        }
    }

    #[test]
    fn client_that_knew_a_replaced_quorum_waits_for_its_leases() {
        let votes = Servers::created().plan();
        let mut earlier = EarlierQuorum::default();
        let start = Instant::from_nanos(0);
        earlier.update(&mut votes.clone(), start);
        earlier.record.as_mut().unwrap().quorum = "replaced".to_owned();

        let mut during = votes.clone();
        earlier.update(&mut during, start);
        let mut after = votes.clone();
        earlier.update(&mut after, start + quarantine(MAX_TTL));

        assert_eq!(during, vec![Action::Wait(quarantine(MAX_TTL)); 3]);
        assert_eq!(after, votes);
    }

    #[test]
    fn concurrent_creation_quarantines_no_server() {
        // The second client reads after the first has made some of the six writes.
        for first_writes in 1..6 {
            let mut servers = Servers::new();
            let mut writes = 0;

            while writes < first_writes {
                let snapshot = servers.0.clone();
                let mut actions = servers.plan();
                for action in &mut actions {
                    if matches!(action, Action::Write(_)) {
                        writes += 1;
                        if writes > first_writes {
                            *action = Action::Unknown;
                        }
                    }
                }
                servers.apply(&snapshot, &actions);
            }

            assert!(
                servers
                    .settle()
                    .iter()
                    .all(|action| matches!(action, Action::Votes(_))),
                "after {first_writes} records"
            );
        }
    }

    #[test]
    fn quorum_is_created_once_all_servers_reply() {
        let mut servers = Servers::new();
        let last = servers.0[2].take();
        assert_eq!(
            servers.plan(),
            [Action::Unknown, Action::Unknown, Action::Unknown]
        );
        servers.0[2] = last;
        assert!(
            servers
                .settle()
                .iter()
                .all(|action| matches!(action, Action::Votes(_)))
        );
    }

    #[test]
    fn flushed_or_restarted_server_waits_for_max_ttl() {
        let flushed = |server: &mut Status| server.record = None;
        let restarted = |server: &mut Status| server.run = "r9".to_owned();

        for lose_data in [flushed, restarted] {
            let mut servers = Servers::created();
            lose_data(servers.0[1].as_mut().unwrap());

            let Action::Wait(left) = servers.settle()[1] else {
                panic!("it must not vote")
            };
            assert!(left > MAX_TTL);

            servers.advance(left);
            let Action::Votes(record) = &servers.settle()[1] else {
                panic!("still quarantined")
            };
            assert_eq!(
                record.state,
                MemberState::Votes(servers.0[1].as_ref().unwrap().time_us),
                "all its old ballots are too low"
            );
        }
    }

    #[test]
    fn clock_set_after_restart_does_not_end_quarantine() {
        for others in [2, 1, 0] {
            let mut servers = Servers::created();
            servers.advance(MAX_TTL * 100);
            let restarted = servers.0[0].as_mut().unwrap();
            restarted.run = "r9".to_owned();
            restarted.time_us = 0;

            servers.0[1..]
                .iter_mut()
                .skip(others)
                .for_each(|server| *server = None);
            assert_matches!(servers.settle()[0], Action::Wait(_));

            servers.0[0].as_mut().unwrap().time_us = u64::MAX / 2;
            assert_matches!(servers.settle()[0], Action::Wait(_), "with {others} others");
        }
    }

    #[test]
    fn two_of_five_late_clocks_do_not_shorten_quarantine() {
        let mut status = Servers::created().0[0].take().unwrap();
        let active = Membership {
            nodes: 5,
            ..status.record.take().unwrap()
        };
        let now = 1_000_000_000_000;
        let clocks = [0, 0, now];
        let quorum = ActiveQuorum {
            quorum: &active,
            nodes: 5,
            max_ttl: MAX_TTL,
            max_token: 0,
            clocks: &clocks,
        };
        let action = quorum.decide("a", &status);

        let Action::Write(Membership {
            state: MemberState::Quarantined(until),
            ..
        }) = action
        else {
            panic!("{action:?}")
        };

        assert!(until > now);
    }

    #[test]
    fn rejoining_server_rejects_tokens_below_others() {
        let mut servers = Servers::created();
        servers.0[0].as_mut().unwrap().max_token = u64::MAX / 2;
        servers.0[1].as_mut().unwrap().record = None;
        let Action::Wait(left) = servers.settle()[1] else {
            panic!("it must not vote")
        };
        servers.advance(left);
        let Action::Votes(record) = &servers.settle()[1] else {
            panic!("still quarantined")
        };
        assert_eq!(record.state, MemberState::Votes(u64::MAX / 2));
    }

    #[test]
    fn duplicate_server_prevents_quorum_creation() {
        let mut servers = Servers::new();
        servers.0[2] = servers.0[0].clone();
        assert_matches!(
            &servers.plan()[..],
            [Action::Unknown, Action::Unknown, Action::Reject(_)]
        );
    }

    #[test]
    fn rejection_names_the_misconfiguration() {
        let rejection = |change: &dyn Fn(&mut Servers)| {
            let mut servers = Servers::created();
            change(&mut servers);
            let actions = servers.plan();
            actions
                .into_iter()
                .find_map(|action| {
                    if let Action::Reject(reason) = action {
                        Some(reason)
                    } else {
                        None
                    }
                })
                .unwrap()
        };
        let twice = rejection(&|servers| servers.0[2] = servers.0[0].clone());
        assert_eq!(
            twice,
            "a and c are the same server: each server has one vote"
        );

        let other = rejection(&|servers| {
            servers.0[2]
                .as_mut()
                .unwrap()
                .record
                .as_mut()
                .unwrap()
                .quorum = "x".to_owned()
        });
        assert!(other.starts_with("c belongs to another quorum"));

        let wrong_count = rejection(&|servers| {
            servers
                .0
                .iter_mut()
                .flatten()
                .for_each(|status| status.record.as_mut().unwrap().nodes = 5)
        });
        assert!(wrong_count.contains("has 5 servers, and the URL names 3"));

        // It has no record, as if it had lost its data.
        let replaced = rejection(&|servers| {
            servers.set_names("a b x");
            servers.0[2].as_mut().unwrap().record = None;
        });
        assert!(
            replaced.starts_with("c is not one of the servers of this quorum (a b x)"),
            "{replaced}"
        );
    }
}
