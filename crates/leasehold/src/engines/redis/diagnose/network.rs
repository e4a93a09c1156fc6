//! Checks latency, connection limits, pushed messages, and slow commands.

use super::server::{Denial, LIFE_MS, Server, items, number, text, words};
use crate::engines::redis::transport::script::eval;
use crate::error::Error;
use crate::finding::{Finding, Severity};
use crate::world::World;
use leasehold_core::{ClaimId, Instant, ReleaseMode};
use leasehold_wire::{Reply, probe, release};
use redis::{PushInfo, PushKind};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;

/// The maximum number of round trips to measure, and the maximum time to spend on them.
const TRIPS: (usize, Duration) = (200, Duration::from_secs(1));
/// The maximum number of claim-release cycles to measure, and the maximum time to spend on them.
const CYCLES: (usize, Duration) = (50, Duration::from_millis(500));
/// A longer round trip is slow, compared with the time between two renewals of a short lease.
const SLOW: Duration = Duration::from_millis(250);

/// Checks settings and statistics. `has_pushes` is true if clients can subscribe.
pub(super) fn checks(server: &Server, has_pushes: bool) -> Vec<Finding> {
    [connections(server), idle(server, has_pushes), buffer(server)].into_iter().flatten().collect()
}

/// Measures round trips, and claims and releases of the test lock.
pub(super) async fn latency(server: &Server) -> Result<Finding, Error> {
    let id = "redis.latency";
    let (mut trips, mut cycles) = (Samples::new(TRIPS), Samples::new(CYCLES));
    while trips.wants_more(server) {
        let at = server.world.now();
        // Any reply completes a round trip, even an error.
        server.request(words(["PING"])).await?;
        trips.add(server, at);
    }
    while cycles.wants_more(server) {
        let at = server.world.now();
        if !cycle(server).await? {
            break;
        }
        cycles.add(server, at);
    }
    let (trips, cycles) = (trips.sorted(), cycles.sorted());
    let all = |spans: &[Duration]| match spans {
        [] => "not measured, for lack of permissions".to_owned(),
        _ => format!(
            "p50 {:?}, p99 {:?}, longest {:?} of {}",
            part(spans, 50),
            part(spans, 99),
            part(spans, 100),
            spans.len()
        ),
    };
    let seen = format!("round trip {}; claim and release {}", all(&trips), all(&cycles));
    let slow = part(&trips, 90);
    if slow < SLOW {
        return Ok(Finding::ok(id, "the server responds quickly", seen));
    }
    Ok(Finding::warning(id, "the server responds slowly", seen)
        .means(format!(
            "locks stay safe; but timely renewals need a TTL of at least {:?}, and every claim and hand-off takes a slow round trip",
            slow * 12
        ))
        .remedy(format!("timeout 5 {}", server.command(["--latency"]))))
}

/// Latency samples, limited in number and in total time.
struct Samples {
    most: usize,
    limit: Duration,
    begun: Option<Instant>,
    spans: Vec<Duration>,
}

impl Samples {
    fn new((most, limit): (usize, Duration)) -> Samples {
        Samples { most, limit, begun: None, spans: Vec::new() }
    }

    fn wants_more(&mut self, server: &Server) -> bool {
        let now = server.world.now();
        let begun = *self.begun.get_or_insert(now);
        self.spans.len() < self.most && now.since(begun) <= self.limit
    }

    fn add(&mut self, server: &Server, since: Instant) {
        let span = server.world.now().since(since);
        self.spans.push(Duration::from_micros(u64::try_from(span.as_micros()).unwrap_or(u64::MAX)));
    }

    fn sorted(mut self) -> Vec<Duration> {
        self.spans.sort();
        self.spans
    }
}

fn part(sorted: &[Duration], percent: usize) -> Duration {
    let at = (sorted.len() * percent).div_ceil(100).saturating_sub(1);
    sorted.get(at).copied().unwrap_or_default()
}

/// Claims and releases the test lock once. Returns false if the server rejects either.
async fn cycle(server: &Server) -> Result<bool, Error> {
    let mode = ReleaseMode::Own { keep: Duration::ZERO };
    let release = release(server.keys(), ClaimId::new(server.client, 1), mode);
    let (lock, value) = (&release.keys()[0], &release.args()[0]);
    let claim = words(["SET", lock, value, "NX", "PX", &LIFE_MS.to_string()]);
    if server.request(claim).await? != Reply::Ok {
        return Ok(false);
    }
    let mut reply = server.request(eval(&release, false)).await?;
    if matches!(&reply, Reply::Error(code, _) if code == "NOSCRIPT") {
        reply = server.request(eval(&release, true)).await?;
    }
    Ok(number(&reply) == Some(1))
}

fn connections(server: &Server) -> Option<Finding> {
    let id = "redis.connections";
    let most = server.config_number("maxclients").or_else(|| server.info_number("maxclients"))?;
    let now = server.info_number("connected_clients")?;
    let refused = server.info_number("rejected_connections").unwrap_or(0);
    let seen =
        format!("{now} of {most} connections in use, {refused} refused since the server started");
    if now * 10 < most * 9 {
        return Some(Finding::ok(id, "there is room for connections", seen));
    }
    Some(
        Finding::warning(id, "the server has almost no connections left", seen)
        .means("locks stay safe; but a client that has to reconnect is rejected and cannot renew, so its leases expire")
            .remedy(server.set("maxclients", &(most * 2).to_string())),
    )
}

fn idle(server: &Server, has_pushes: bool) -> Option<Finding> {
    let id = "redis.idle_timeout";
    let seconds = server.config_number("timeout")?;
    let seen = format!("timeout {seconds}");
    let means = "locks stay safe; but the next claim or renewal finds its connection closed, and has to connect first";
    let check = match seconds {
        0 => return Some(Finding::ok(id, "idle connections stay open", seen)),
        // The idle timeout does not apply to subscribers, and all our clients subscribe.
        _ if has_pushes => return Some(Finding::ok(id, "subscribed connections stay open", seen)),
        1..=30 => Finding::warning(id, "connections are closed between two renewals", seen),
        _ => Finding::note(id, "idle connections are closed", seen),
    };
    Some(check.means(means).remedy(server.set("timeout", "0")))
}

/// `normal 0 0 0 slave 268435456 67108864 60 pubsub 33554432 8388608 60`
fn buffer(server: &Server) -> Option<Finding> {
    let id = "redis.pubsub_buffer";
    let limits: Vec<&str> = server.config("client-output-buffer-limit")?.split(' ').collect();
    let at = limits.iter().position(|word| *word == "pubsub")?;
    let [hard, soft, seconds] = limits.get(at + 1..at + 4)?.try_into().ok()?;
    let size = |text: &str| text.parse::<u64>().ok().filter(|&size| size > 0);
    let seen = format!("client-output-buffer-limit pubsub {hard} {soft} {seconds}");
    let least = [size(hard), size(soft)].into_iter().flatten().min();
    if least.is_none_or(|least| least >= 256 * 1024) {
        return Some(Finding::ok(id, "subscribers have room for pushes", seen));
    }
    Some(
        Finding::warning(id, "subscribers have little room for pushes", seen)
            .means("locks stay safe; but a client that is notified of many grants at once is disconnected, and has to reconnect and retry")
            .remedy(server.set("client-output-buffer-limit", "pubsub 33554432 8388608 60")),
    )
}

/// Checks that a push arrives on a test channel. Also returns the `SUBSCRIBE` and `PUBLISH`
/// replies.
pub(super) async fn push(server: &Server) -> Result<(Finding, [Reply; 2]), Error> {
    let id = "redis.push";
    let slower = POLLING;
    let (sender, mut messages) = mpsc::unbounded_channel();
    let on_push = Arc::new(move |push: PushInfo| {
        if push.kind == PushKind::Message {
            // After the check, no message is expected.
            let _ = sender.send(());
        }
    });
    let (subscriber, has_pushes) = server.subscriber(on_push).await?;
    let channel = server.space().channel(server.client);
    let subscribed =
        server.request_on(&subscriber, vec![words(["SUBSCRIBE", &channel])]).await?.remove(0);
    let at = server.world.now();
    let published = server.request(words(["PUBLISH", &channel, "doctor"])).await?;
    let refused = |command| {
        Finding::note(
            id,
            "no push was tried",
            format!("{command} is refused; see redis.rights.waiting"),
        )
        .means(slower)
    };
    let finding = if !has_pushes {
        Finding::warning(
            id,
            "there are no pushes: RESP3 is not supported",
            "HELLO 3 is refused by the server or a proxy",
        )
        .means(slower)
        .remedy("# connect without the proxy, or let it pass HELLO")
    } else if Denial::of(&subscribed).is_some() {
        refused("SUBSCRIBE")
    } else if Denial::of(&published).is_some() {
        refused("PUBLISH")
    } else if let Some(error) = script_publish_error(server).await? {
        Finding::warning(id, "the server rejects PUBLISH from a script", error)
            .means(format!("{POLLING}; `release --force --now` fails for a mutex, and `release --force` takes until the holder's next renewal"))
            .remedy("# if the server wants channel and keys in one slot, as ElastiCache Serverless does: stop all clients, then add ?prefix={leasehold}: to the URL, and ~{leasehold}:* &{leasehold}:* to an ACL")
    } else if World::within(Duration::from_secs(2), messages.recv()).await.is_some() {
        let span = server.world.now().since(at);
        Finding::ok(
            id,
            "pushes arrive",
            format!("a message on a test channel, after {} µs", span.as_micros()),
        )
    } else {
        let receivers = number(&published).unwrap_or(0);
        Finding::warning(
            id,
            "pushes do not arrive",
            format!("published to {receivers} subscribers, received nothing in 2 s"),
        )
        .means(slower)
        .remedy(server.command(["CLIENT", "LIST", "TYPE", "pubsub"]))
    };
    Ok((finding, [subscribed, published]))
}

pub(super) const POLLING: &str =
    "locks stay safe; but waiters poll every 100 ms, which slows hand-offs and loads the server";

/// Returns the server's error for a `PUBLISH` from a script, if there is one.
async fn script_publish_error(server: &Server) -> Result<Option<String>, Error> {
    let reply = server.request(eval(&probe::publish(server.keys()), true)).await?;
    Ok(text(&reply).filter(|_| matches!(reply, Reply::Bytes(_))))
}

/// Checks the slow log for commands that blocked the server within the last hour.
pub(super) async fn slow(server: &Server) -> Result<Option<Finding>, Error> {
    let id = "redis.slow";
    let reply = server.request(words(["SLOWLOG", "GET", "32"])).await?;
    if matches!(reply, Reply::Error(..)) {
        return Ok(None);
    }
    let now = server.world.wall_micros() / 1_000_000;
    let recent = items(&reply).iter().filter_map(|entry| entry_of(entry, now)).max();
    Ok(Some(match recent {
        Some((us, name)) if us >= 100_000 => {
            let seen = format!("{name} took {:?} within the last hour", Duration::from_micros(us));
            let means = "locks stay safe; but meanwhile nothing was granted or renewed: leases shorter than about six times that were in doubt, or lost";
            let severity = if us >= 1_000_000 { Severity::Warning } else { Severity::Note };
            let (look, forget) =
                (server.command(["SLOWLOG", "GET", "10"]), server.command(["SLOWLOG", "RESET"]));
            Finding::found(id, severity, "a command blocked the server", seen)
                .means(means)
                .remedy(format!("{look}\n{forget}    # once the cause is known"))
        }
        _ => Finding::ok(
            id,
            "no command blocked the server",
            "none of 100 ms or more in the slow log of the last hour",
        ),
    }))
}

/// Returns the duration in µs and the name of a command from the last hour. Omits the arguments,
/// which may be secret.
fn entry_of(entry: &Reply, now: u64) -> Option<(u64, String)> {
    let entry = items(entry);
    let number = |at: usize| text(entry.get(at)?)?.parse::<u64>().ok();
    let (at, us) = (number(1)?, number(2)?);
    let name = items(entry.get(3)?).first().and_then(text)?;
    let name: String = name.chars().filter(char::is_ascii_alphanumeric).take(24).collect();
    (now.abs_diff(at) < 3600).then(|| (us, name.to_ascii_uppercase()))
}
