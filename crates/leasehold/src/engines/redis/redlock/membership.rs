//! Decides which servers may vote: those that cannot have forgotten a vote.
//!
//! A server that returns without its data, or with old data, has forgotten which claims it voted
//! for. It is therefore quarantined: it does not vote until every lease from that time has expired.
//! Each server stores a membership record with its quorum and the run id for which it was written.
//! A vote request carries that record, and a server whose record differs rejects the request.

use super::Quorum;
use super::member::{Member, ask};
use crate::engines::redis::transport::errors::REPLICA;
use crate::engines::redis::transport::script::replies;
use crate::error::{Error, ErrorKind};
use crate::world::Unpoisoned;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use leasehold_core::Instant;
use leasehold_core::quorum::majority;
use leasehold_wire::quorum::{
    MemberState, Membership, ballots_key, join, membership_key, names_key,
};
use leasehold_wire::{Reply, counter};
use redis::cmd;
use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

pub(super) const PATIENCE: Duration = Duration::from_secs(2);

/// The longest that a new client waits for the remaining servers once a majority has replied. Later
/// refreshes give a distant server the full `REPLY_TIMEOUT`.
const GRACE: Duration = Duration::from_millis(100);

const PERIOD: Duration = Duration::from_secs(30);

/// The refresh interval while a server is misconfigured, or its state is unknown.
const SOON: Duration = Duration::from_secs(1);

#[derive(Clone, Debug)]
struct Reading {
    /// The server's run id.
    run: String,
    /// Its clock, in µs since 1970.
    time_us: u64,
    /// The largest token that it has accepted.
    largest: u64,
    record: Option<Membership>,
    /// The quorum's id, followed by the names of its servers.
    names: String,
}

impl Reading {
    fn names_of(&self, quorum: &str) -> impl Iterator<Item = &str> {
        self.names.strip_prefix(quorum).unwrap_or_default().split_ascii_whitespace()
    }
}

#[derive(Clone, Debug, PartialEq)]
enum Step {
    /// The server votes under this record.
    Votes(Membership),
    /// Replace the record that was read with this one.
    Write(Membership),
    /// The server is quarantined for this long.
    Wait(Duration),
    /// The server cannot vote until this misconfiguration is fixed.
    Refuse(String),
    /// It is not yet known whether the server votes.
    Unknown,
}

/// Refreshes the membership records until the engine is closed.
pub(super) async fn keep(quorum: Weak<Quorum>) {
    while let Some(strong) = quorum.upgrade().filter(|quorum| !quorum.is_closed()) {
        let next = refresh(&strong, PATIENCE).await;
        let (world, changed) = (strong.world.clone(), Arc::clone(&strong.changed));
        drop(strong);
        world.until(world.now() + next, changed.notified()).await;
    }
}

/// Connects, and waits until it is known whether enough servers vote. Fails if any server is
/// misconfigured, or as unavailable if no majority votes.
pub(super) fn until_ready(
    quorum: &Arc<Quorum>,
) -> impl Future<Output = Result<(), Error>> + Send + use<> {
    let connecting = quorum.members.iter().map(Arc::clone).map(|member| async move {
        let connected = member.node.keep_connected().await;
        connected.map_err(|error| {
            // A connection error already names the server.
            if error.to_string().contains(REPLICA.trim_start_matches("the server")) {
                replica(&member.place)
            } else {
                member.named(error)
            }
        })
    });
    let connecting: FuturesUnordered<_> = connecting.collect();
    let (world, quorum) = (quorum.world.clone(), Arc::clone(quorum));
    let is_ready = world.spawn_with_output(async move { ready(&quorum, connecting).await });
    async {
        is_ready.await.unwrap_or_else(|| Err(Error::unavailable("the driver thread has exited")))
    }
}

async fn ready<F>(quorum: &Arc<Quorum>, mut connecting: FuturesUnordered<F>) -> Result<(), Error>
where
    F: Future<Output = Result<(), Error>>,
{
    let (mut deadline, begun) = (Instant::FAR, quorum.world.now());
    loop {
        let connected = quorum.world.until(deadline, connecting.next()).await;
        if let Some(Some(Err(wrong))) = &connected
            && wrong.kind() != ErrorKind::Unavailable
        {
            return Err(wrong.clone());
        }
        let members = quorum.members.iter();
        // A read-only client needs replies, not votes.
        let refusals: Vec<Error> = if quorum.events.is_read_only() {
            members.filter_map(|member| Some(member.named(member.node.driver().err()?))).collect()
        } else {
            refresh(quorum, GRACE).await;
            members.filter_map(|member| member.voting(false).err()).collect()
        };
        let is_last = connected.is_none() || connecting.is_empty();
        // Which server is misconfigured only shows once all have been compared.
        if is_last
            && let Some(wrong) =
                refusals.iter().find(|error| error.kind() != ErrorKind::Unavailable)
        {
            return Err(wrong.clone());
        }
        let enough = quorum.members.len() - refusals.len() >= quorum.majority();
        if refusals.is_empty() || enough && is_last {
            return Ok(());
        }
        if connecting.is_empty() {
            return Err(quorum.too_few(&refusals));
        }
        if enough {
            // A known member may be frozen, so it only gets as long again as the majority took.
            let taken = quorum.world.now().since(begun);
            let all_fit = quorum.all_fit.load(Ordering::Relaxed);
            let grace = if all_fit { taken.min(GRACE) } else { GRACE };
            deadline = deadline.min(quorum.world.now() + grace);
        }
    }
}

/// Reads all membership records, and writes those that must change. Once a majority has replied,
/// the other servers have `grace` left. Returns the delay until the next refresh.
pub(super) async fn refresh(quorum: &Arc<Quorum>, grace: Duration) -> Duration {
    // Each pass writes at most one record per server, and creating a quorum takes two.
    for _ in 0..8 {
        let readings = read_all(quorum, grace).await;
        let steps = plan(quorum, &readings);
        let mut written = false;
        for ((member, step), reading) in quorum.members.iter().zip(&steps).zip(&readings) {
            if let (Step::Write(new), Some(Ok(reading))) = (step, reading) {
                // A server that loses its data can only rejoin by its name, so the names must be
                // stored before all servers vote. Only a new quorum may take them from the URL.
                let known = readings.iter().flatten().flatten();
                let names = match new.state {
                    MemberState::New => places(quorum),
                    _ => known.flat_map(|reading| reading.names_of(&new.quorum)).collect(),
                };
                write_names(member, reading, &new.quorum, names).await;
                let deadline = quorum.world.now() + PATIENCE;
                written |= write(member, reading.record.as_ref(), new, deadline).await;
            }
        }
        if !written {
            quorum.all_fit.store(all_fit(quorum, &steps, &readings), Ordering::Relaxed);
            learn_names(quorum, &steps, &readings).await;
            return publish(quorum, steps, readings);
        }
    }
    SOON
}

fn publish(
    quorum: &Quorum,
    steps: Vec<Step>,
    readings: Vec<Option<Result<Reading, Error>>>,
) -> Duration {
    let mut next = PERIOD;
    for ((member, step), reading) in quorum.members.iter().zip(steps).zip(readings) {
        let place = &member.place;
        let standing = match step {
            Step::Votes(record) => {
                if let MemberState::Votes(floor) = record.state {
                    quorum.ballots.locked().saw(quorum.world.now(), floor);
                }
                Ok(Arc::new(record))
            }
            Step::Refuse(why) => {
                next = next.min(SOON);
                Err(Error::config(why))
            }
            Step::Wait(left) => {
                next = next.min(left + Duration::from_millis(10));
                let left = Duration::from_secs(left.as_secs() + 1);
                Err(Error::unavailable(format!(
                    "{place} has restarted or lost its data, and does not vote for another {left:?}, until all leases that it may \
                     have forgotten have expired"
                )))
            }
            Step::Write(_) | Step::Unknown => {
                next = next.min(SOON);
                Err(match reading {
                    Some(Err(error)) => member.named(error),
                    Some(Ok(_)) => Error::unavailable(format!(
                        "{place} is new, and all servers must be reachable once before they are first used"
                    )),
                    None => Error::unavailable(format!("{place} did not answer in time")),
                })
            }
        };
        member.set_standing(standing);
    }
    next
}

/// True if the voting servers have stored the names of all servers in the URL.
fn all_fit(quorum: &Quorum, steps: &[Step], readings: &[Option<Result<Reading, Error>>]) -> bool {
    let names = steps.iter().zip(readings).filter_map(|(step, reading)| match (step, reading) {
        (Step::Votes(record), Some(Ok(reading))) => Some(reading.names_of(&record.quorum)),
        _ => None,
    });
    let names: BTreeSet<&str> = names.flatten().collect();
    quorum.members.iter().all(|member| names.contains(&*member.place))
}

/// Stores the URL's server names once all of them vote, which proves that they are the quorum.
async fn learn_names(quorum: &Quorum, steps: &[Step], readings: &[Option<Result<Reading, Error>>]) {
    if !steps.iter().all(|step| matches!(step, Step::Votes(_))) {
        return;
    }
    for ((member, step), reading) in
        quorum.members.iter().zip(steps).zip(readings.iter().flatten().flatten())
    {
        if let Step::Votes(record) = step {
            write_names(member, reading, &record.quorum, places(quorum)).await;
        }
    }
}

fn places(quorum: &Quorum) -> Vec<&str> {
    quorum.members.iter().map(|member| &*member.place).collect()
}

/// Adds to the names that a server stores for the quorum `id`.
async fn write_names(member: &Member, reading: &Reading, id: &str, names: Vec<&str>) {
    let Ok(by) = member.node.driver() else { return };
    let all: BTreeSet<&str> = reading.names_of(id).chain(names).collect();
    if all.len() > reading.names_of(id).count() {
        let mut set = cmd("SET");
        let names = all.into_iter().fold(id.to_owned(), |names, name| names + " " + name);
        set.arg(names_key(&member.locks.space)).arg(names);
        // If this fails, the next refresh finds the names missing.
        drop(by.request(&[set], member.locks.world.now() + PATIENCE).await);
    }
}

async fn write(
    member: &Arc<Member>,
    read: Option<&Membership>,
    new: &Membership,
    deadline: Instant,
) -> bool {
    let Ok(by) = member.node.driver() else { return false };
    // If another client wrote first, the next read shows its record.
    ask(member, &by, join(&member.locks.space, read, new), deadline).await.is_ok()
}

/// Reads each server's status; `None` for those that did not reply in time.
async fn read_all(quorum: &Arc<Quorum>, grace: Duration) -> Vec<Option<Result<Reading, Error>>> {
    let (world, count) = (&quorum.world, quorum.members.len());
    let mut deadline = world.now() + PATIENCE;
    let read = |(at, member): (usize, &Arc<Member>)| {
        let member = Arc::clone(member);
        async move { (at, read(&member, deadline).await) }
    };
    let mut answers: FuturesUnordered<_> = quorum.members.iter().enumerate().map(read).collect();
    let mut readings: Vec<Option<Result<Reading, Error>>> = (0..count).map(|_| None).collect();
    while let Some(Some((at, reading))) = world.until(deadline, answers.next()).await {
        if let Ok(reading) = &reading {
            quorum.ballots.locked().saw(world.now(), reading.time_us);
        }
        readings[at] = Some(reading);
        let read = || readings.iter().flatten().flatten();
        // Creating a quorum needs all servers. One that already votes need not wait for the rest.
        let has_started = read().any(|reading| {
            reading.record.as_ref().is_some_and(|record| record.state != MemberState::New)
        });
        if has_started && read().count() >= quorum.majority() {
            deadline = deadline.min(world.now() + grace);
        }
    }
    readings
}

async fn read(member: &Member, deadline: Instant) -> Result<Reading, Error> {
    let Member { node, locks, place, .. } = member;
    let by = node.driver()?;
    let mut get = cmd("GET");
    get.arg(membership_key(&locks.space));
    let mut largest = cmd("HGET");
    largest.arg(ballots_key(&locks.space)).arg("largest");
    let mut names = cmd("GET");
    names.arg(names_key(&locks.space));
    let values = by.request(&[get, cmd("TIME"), cmd("ROLE"), largest, names], deadline);
    let answers =
        replies(values.await).map_err(|error| member.named(error.into_error(&locks.space)))?;
    let [record, time, role, largest, names] = answers.as_slice() else {
        return Err(Error::unavailable(format!("{place} did not answer")));
    };
    if matches!(role, Reply::List(role) if !matches!(&role[..], [Reply::Bytes(role), ..] if role == b"master"))
    {
        return Err(replica(place));
    }
    if let Some(warning) = locks.warnings.locked().first() {
        return Err(Error::config(format!("{place}: {warning}")));
    }
    let Some(run) = by.run() else {
        return Err(Error::permission(format!(
            "{place} does not report its run_id: the user needs permission for INFO"
        )));
    };
    let record = match record {
        Reply::Nil => None,
        Reply::Bytes(text) => Some(Membership::read(text).ok_or_else(|| unknown_record(place))?),
        _ => return Err(unknown_record(place)),
    };
    let names = if let Reply::Bytes(names) = names {
        String::from_utf8_lossy(names).into_owned()
    } else {
        String::new()
    };
    let (time_us, largest) = (time_us(time).unwrap_or(0), number(largest).unwrap_or(0));
    Ok(Reading { run: run.to_owned(), time_us, largest, record, names })
}

fn replica(place: &str) -> Error {
    Error::config(format!("{place} is a replica: redlock needs independent primaries"))
}

fn unknown_record(place: &str) -> Error {
    Error::config(format!(
        "{place} has a membership record in an unknown format, possibly from a newer version of leasehold"
    ))
}

fn time_us(reply: &Reply) -> Option<u64> {
    let Reply::List(parts) = reply else { return None };
    Some(number(parts.first()?)? * 1_000_000 + number(parts.get(1)?)?)
}

fn number(reply: &Reply) -> Option<u64> {
    match reply {
        Reply::Bytes(text) => std::str::from_utf8(text).ok()?.parse().ok(),
        other => counter(other.clone()).ok(),
    }
}

fn plan(quorum: &Quorum, readings: &[Option<Result<Reading, Error>>]) -> Vec<Step> {
    let read: Vec<Option<Reading>> =
        readings.iter().map(|reading| reading.as_ref()?.as_ref().ok().cloned()).collect();
    steps(&places(quorum), quorum.max_ttl, &read)
}

/// Decides the action for each server. A quorum is created in two phases: all servers get a
/// non-voting record, then all vote. So while none votes, a server without a record is new.
fn steps(places: &[&str], max_ttl: Duration, readings: &[Option<Reading>]) -> Vec<Step> {
    let started = || {
        let records = readings.iter().flatten().filter_map(|reading| reading.record.as_ref());
        records.filter(|record| record.state != MemberState::New)
    };
    // Follow the most common quorum: one server of another quorum does not make the rest wrong.
    let started = started()
        .max_by_key(|record| started().filter(|other| other.quorum == record.quorum).count());
    // Clocks count too: a forgotten ballot was drawn from one of them, a whole lease ago.
    let largest = readings
        .iter()
        .flatten()
        .map(|reading| reading.largest.max(reading.time_us))
        .max()
        .unwrap_or(0);
    let mut clocks: Vec<u64> = readings.iter().flatten().map(|reading| reading.time_us).collect();
    clocks.sort_unstable();
    let names_of = |quorum| {
        readings
            .iter()
            .flatten()
            .flat_map(|reading| reading.names_of(quorum))
            .collect::<BTreeSet<&str>>()
    };
    let step = |at: usize, reading: &Reading| {
        let twin = readings[..at]
            .iter()
            .position(|other| other.as_ref().is_some_and(|other| other.run == reading.run));
        if let Some(twin) = twin {
            return Step::Refuse(format!(
                "{} and {} are the same server: each server has one vote",
                places[twin], places[at]
            ));
        }
        // A server that replaced another could be part of a second majority.
        if let Some(started) = started
            && reading
                .record
                .as_ref()
                .is_none_or(|it| it.state == MemberState::New && it.quorum != started.quorum)
            && let names = names_of(&started.quorum)
            && !names.contains(places[at])
        {
            return Step::Refuse(format!(
                "{} is not one of the servers of this quorum ({}): all clients must name the same servers; to change them, stop all \
                clients first",
                places[at],
                names.into_iter().collect::<Vec<_>>().join(" ")
            ));
        }
        match started {
            Some(quorum) => {
                let nodes = places.len();
                let started = Started { quorum, nodes, max_ttl, largest, clocks: &clocks };
                started.step(places[at], reading)
            }
            None => step_of_new(readings, max_ttl, reading),
        }
    };
    let steps = readings
        .iter()
        .enumerate()
        .map(|(at, reading)| reading.as_ref().map_or(Step::Unknown, |reading| step(at, reading)));
    steps.collect()
}

fn step_of_new(readings: &[Option<Reading>], max_ttl: Duration, reading: &Reading) -> Step {
    let runs: BTreeSet<&str> =
        readings.iter().flatten().map(|reading| reading.run.as_str()).collect();
    if runs.len() < readings.len() {
        return Step::Unknown;
    }
    // All clients of these servers derive the same id, so they can create the quorum concurrently.
    let quorum = runs.iter().map(|run| run.get(..8).unwrap_or(run)).collect::<Vec<_>>().join("-");
    let record = |run: &str, state| Membership {
        quorum: quorum.clone(),
        nodes: readings.len(),
        max_ttl,
        run: run.to_owned(),
        state,
    };
    let is_ready = |reading: &Reading| {
        reading.record.as_ref() == Some(&record(&reading.run, MemberState::New))
    };
    if readings.iter().flatten().all(is_ready) {
        return Step::Write(record(&reading.run, MemberState::Votes(0)));
    }
    if is_ready(reading) {
        Step::Unknown
    } else {
        Step::Write(record(&reading.run, MemberState::New))
    }
}

/// A quorum that has started to vote, and what this client knows about it.
struct Started<'a> {
    quorum: &'a Membership,
    /// The number of servers in the URL.
    nodes: usize,
    max_ttl: Duration,
    /// The largest token that any server may have accepted.
    largest: u64,
    /// The clocks of the servers that replied, in ascending order.
    clocks: &'a [u64],
}

impl Started<'_> {
    fn step(&self, place: &str, reading: &Reading) -> Step {
        let Started { quorum: started, nodes, max_ttl, largest, clocks } = *self;
        if started.nodes != nodes {
            return Step::Refuse(format!(
                "the quorum of {place} has {} servers, and the URL names {nodes}: all clients must name the same servers",
                started.nodes
            ));
        }
        if started.max_ttl != max_ttl {
            return Step::Refuse(format!(
                "the quorum was created with ?max_ttl={}ms, but the URL has {}ms: all clients must use the same value",
                started.max_ttl.as_millis(),
                max_ttl.as_millis()
            ));
        }
        let with = |state| Membership { run: reading.run.clone(), state, ..started.clone() };
        // One lease, the drift between two clocks, and the rounding of a server's clock.
        let forgotten = max_ttl + max_ttl / 100 + Duration::from_secs(1);
        // A server's clock is often set just after it starts. With these ranks, a minority of wrong
        // clocks can neither start a quarantine too early nor end it too early.
        let begins_us = || clocks[majority(nodes) - 1];
        let now_us = || clocks[clocks.len() - majority(nodes)];
        match &reading.record {
            // It has never voted. Under another run id it may have, and returned with older data.
            Some(Membership { state: MemberState::New, run, .. }) if *run == reading.run => {
                Step::Write(with(MemberState::Votes(0)))
            }
            Some(record) if record.quorum != started.quorum => Step::Refuse(format!(
                "{place} belongs to another quorum than the other servers in the URL"
            )),
            Some(record)
                if record.run == reading.run && matches!(record.state, MemberState::Votes(_)) =>
            {
                Step::Votes(record.clone())
            }
            _ if clocks.len() < majority(nodes) => Step::Wait(forgotten),
            Some(Membership { state: MemberState::Quarantined(until_us), run, .. })
                if *run == reading.run =>
            {
                match until_us.saturating_sub(now_us()) {
                    0 => Step::Write(with(MemberState::Votes(largest))),
                    left_us => Step::Wait(Duration::from_micros(left_us)),
                }
            }
            _ => {
                let forgotten_us = u64::try_from(forgotten.as_micros()).unwrap_or(u64::MAX);
                Step::Write(with(MemberState::Quarantined(
                    begins_us().saturating_add(forgotten_us),
                )))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MAX_TTL: Duration = Duration::from_secs(60);
    const PLACES: [&str; 3] = ["a", "b", "c"];

    struct Servers([Option<Reading>; 3]);

    impl Servers {
        fn new() -> Servers {
            Servers(["r1", "r2", "r3"].map(|run| {
                Some(Reading {
                    run: run.to_owned(),
                    time_us: 1_000,
                    largest: 0,
                    record: None,
                    names: String::new(),
                })
            }))
        }

        /// Applies the writes, on the servers whose record is still the one that was read.
        fn apply(&mut self, read: &[Option<Reading>; 3], steps: &[Step]) {
            for ((server, read), step) in self.0.iter_mut().zip(read).zip(steps) {
                if let (Some(server), Some(read), Step::Write(new)) = (server, read, step)
                    && server.record == read.record
                {
                    server.record = Some(new.clone());
                }
            }
        }

        fn steps(&self) -> Vec<Step> {
            steps(&PLACES, MAX_TTL, &self.0)
        }

        fn know(&mut self, names: &str) {
            for server in self.0.iter_mut().flatten() {
                server.names = format!("{} {names}", server.record.as_ref().unwrap().quorum);
            }
        }

        fn pass(&mut self, time: Duration) {
            self.0
                .iter_mut()
                .flatten()
                .for_each(|server| server.time_us += u64::try_from(time.as_micros()).unwrap());
        }

        fn settle(&mut self) -> Vec<Step> {
            for _ in 0..8 {
                let (read, steps) = (self.0.clone(), self.steps());
                if !steps.iter().any(|step| matches!(step, Step::Write(_))) {
                    return steps;
                }
                self.apply(&read, &steps);
            }
            panic!("the records never settle: {:?}", self.0);
        }

        fn created() -> Servers {
            let mut servers = Servers::new();
            assert!(servers.settle().iter().all(|step| matches!(step, Step::Votes(_))));
            servers.know("a b c");
            servers
        }
    }

    #[test]
    fn clients_that_create_a_quorum_together_leave_no_server_in_quarantine() {
        // The second client reads after the first has made some of the six writes.
        for first_writes in 1..6 {
            let mut servers = Servers::new();
            let mut writes = 0;
            while writes < first_writes {
                let (read, mut steps) = (servers.0.clone(), servers.steps());
                for step in &mut steps {
                    if matches!(step, Step::Write(_)) {
                        writes += 1;
                        if writes > first_writes {
                            *step = Step::Unknown;
                        }
                    }
                }
                servers.apply(&read, &steps);
            }
            assert!(
                servers.settle().iter().all(|step| matches!(step, Step::Votes(_))),
                "after {first_writes} records"
            );
        }
    }

    #[test]
    fn a_quorum_is_created_once_all_servers_answer() {
        let mut servers = Servers::new();
        let last = servers.0[2].take();
        assert_eq!(servers.steps(), [Step::Unknown, Step::Unknown, Step::Unknown]);
        servers.0[2] = last;
        assert!(servers.settle().iter().all(|step| matches!(step, Step::Votes(_))));
    }

    #[test]
    fn a_server_that_lost_its_data_or_has_restarted_waits_for_the_longest_lease() {
        let flushed = |server: &mut Reading| server.record = None;
        let restarted = |server: &mut Reading| server.run = "r9".to_owned();
        for loses in [flushed, restarted] {
            let mut servers = Servers::created();
            loses(servers.0[1].as_mut().unwrap());
            let Step::Wait(left) = servers.settle()[1] else { panic!("it must not vote") };
            assert!(left > MAX_TTL);
            servers.pass(left);
            let Step::Votes(record) = &servers.settle()[1] else { panic!("still quarantined") };
            assert_eq!(
                record.state,
                MemberState::Votes(servers.0[1].as_ref().unwrap().time_us),
                "all its old ballots are too low"
            );
        }
    }

    #[test]
    fn a_server_whose_clock_is_set_after_its_restart_waits_all_the_same() {
        for others in [2, 1, 0] {
            let mut servers = Servers::created();
            servers.pass(MAX_TTL * 100);
            let restarted = servers.0[0].as_mut().unwrap();
            (restarted.run, restarted.time_us) = ("r9".to_owned(), 0);
            servers.0[1..].iter_mut().skip(others).for_each(|server| *server = None);
            assert!(matches!(servers.settle()[0], Step::Wait(_)));
            servers.0[0].as_mut().unwrap().time_us = u64::MAX / 2;
            assert!(matches!(servers.settle()[0], Step::Wait(_)), "with {others} others");
        }
    }

    #[test]
    fn two_of_five_clocks_that_are_behind_end_no_quarantine() {
        let mut reading = Servers::created().0[0].take().unwrap();
        let started = Membership { nodes: 5, ..reading.record.take().unwrap() };
        let now = 1_000_000_000_000;
        let clocks = [0, 0, now];
        let quorum =
            Started { quorum: &started, nodes: 5, max_ttl: MAX_TTL, largest: 0, clocks: &clocks };
        let step = quorum.step("a", &reading);
        let Step::Write(Membership { state: MemberState::Quarantined(until), .. }) = step else {
            panic!("{step:?}")
        };
        assert!(until > now);
    }

    #[test]
    fn a_server_that_votes_again_accepts_no_token_below_those_of_the_others() {
        let mut servers = Servers::created();
        servers.0[0].as_mut().unwrap().largest = u64::MAX / 2;
        servers.0[1].as_mut().unwrap().record = None;
        let Step::Wait(left) = servers.settle()[1] else { panic!("it must not vote") };
        servers.pass(left);
        let Step::Votes(record) = &servers.settle()[1] else { panic!("still quarantined") };
        assert_eq!(record.state, MemberState::Votes(u64::MAX / 2));
    }

    #[test]
    fn a_url_that_names_a_server_twice_creates_nothing() {
        let mut servers = Servers::new();
        servers.0[2] = servers.0[0].clone();
        assert!(matches!(&servers.steps()[..], [Step::Unknown, Step::Unknown, Step::Refuse(_)]));
    }

    #[test]
    fn what_must_be_mended_is_named() {
        let refused = |change: &dyn Fn(&mut Servers)| {
            let mut servers = Servers::created();
            change(&mut servers);
            let steps = servers.steps();
            steps
                .into_iter()
                .find_map(|step| if let Step::Refuse(why) = step { Some(why) } else { None })
                .unwrap()
        };
        let twice = refused(&|servers| servers.0[2] = servers.0[0].clone());
        assert_eq!(twice, "a and c are the same server: each server has one vote");
        let other = refused(&|servers| {
            servers.0[2].as_mut().unwrap().record.as_mut().unwrap().quorum = "x".to_owned()
        });
        assert!(other.starts_with("c belongs to another quorum"));
        let more = refused(&|servers| {
            servers.0.iter_mut().flatten().for_each(|it| it.record.as_mut().unwrap().nodes = 5)
        });
        assert!(more.contains("has 5 servers, and the URL names 3"));
        // It has no record, as if it had lost its data.
        let replaced = refused(&|servers| {
            servers.know("a b x");
            servers.0[2].as_mut().unwrap().record = None;
        });
        assert!(
            replaced.starts_with("c is not one of the servers of this quorum (a b x)"),
            "{replaced}"
        );
    }
}
