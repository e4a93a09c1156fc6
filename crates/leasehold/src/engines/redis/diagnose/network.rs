//! Checks latency, connection limits, pushed messages, and slow commands.
//!
//! A *push* is a message that the server sends to a subscribed client, such as the grant of a lock.

use super::server::{Denial, KEY_TTL_MS, Server, as_list, as_number, as_text, cmd};
use crate::engines::redis::transport::features::Product;
use crate::engines::redis::transport::handshake::hello_field;
use crate::engines::redis::transport::script::eval_cmd;
use crate::error::Error;
use crate::finding::{Finding, Severity};
use crate::runtime::Runtime;
use leasehold_core::{ClaimId, Instant, ReleaseMode};
use leasehold_wire::{Reply, probe, release};
use redis::{PushInfo, PushKind};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;

/// The maximum number of round trips to measure, and the maximum time to spend on them.
const PING_LIMIT: (usize, Duration) = (200, Duration::from_secs(1));
/// The maximum number of claim-release cycles to measure, and the maximum time to spend on them.
const CYCLE_LIMIT: (usize, Duration) = (50, Duration::from_millis(500));
/// The server counts as slow if the 90th percentile of its round trips reaches this.
const MAX_ROUND_TRIP: Duration = Duration::from_millis(250);

/// Checks settings and statistics. `has_pushes` is true if clients can subscribe.
pub(super) fn run_checks(server: &Server, has_pushes: bool) -> Vec<Finding> {
    [
        check_connections(server),
        check_idle_timeout(server, has_pushes),
        check_buffer(server),
    ]
    .into_iter()
    .flatten()
    .collect()
}

/// Measures round trips, and claims and releases of the test lock.
pub(super) async fn check_latency(server: &Server) -> Result<Finding, Error> {
    let id = "redis.latency";
    let mut pings = Samples::new(PING_LIMIT);
    let mut cycles = Samples::new(CYCLE_LIMIT);

    while pings.wants_more(server) {
        let start = server.runtime.now();
        // Any reply completes a round trip, even an error.
        server.request(cmd(["PING"])).await?;
        pings.add(server, start);
    }

    while cycles.wants_more(server) {
        let start = server.runtime.now();
        if !claim_and_release(server).await? {
            break;
        }
        cycles.add(server, start);
    }

    let pings = pings.sorted();
    let cycles = cycles.sorted();
    let summary = |times: &[Duration]| match times {
        [] => "not measured, for lack of permissions".to_owned(),
        _ => format!(
            "p50 {:?}, p99 {:?}, longest {:?} of {}",
            percentile(times, 50),
            percentile(times, 99),
            percentile(times, 100),
            times.len()
        ),
    };
    let detail = format!(
        "round trip {}; claim and release {}",
        summary(&pings),
        summary(&cycles)
    );

    let p90 = percentile(&pings, 90);
    if p90 < MAX_ROUND_TRIP {
        return Ok(Finding::ok(id, "the server responds quickly", detail));
    }

    // A holder renews after a third of the TTL, so a TTL of 12 round trips leaves four per renewal.
    Ok(Finding::warning(id, "the server responds slowly", detail)
        .means(format!(
            "locks stay safe; but timely renewals need a TTL of at least {:?}, and every claim and hand-off takes a slow round trip",
            p90 * 12
        ))
        .remedy(format!("timeout 5 {}", server.cli_command(["--latency"]))))
}

/// Latency samples, limited in number and in total time.
struct Samples {
    max_count: usize,
    limit: Duration,
    start: Option<Instant>,
    times: Vec<Duration>,
}

impl Samples {
    fn new((max_count, limit): (usize, Duration)) -> Samples {
        Samples {
            max_count,
            limit,
            start: None,
            times: Vec::new(),
        }
    }

    fn wants_more(&mut self, server: &Server) -> bool {
        let now = server.runtime.now();
        let start = *self.start.get_or_insert(now);
        self.times.len() < self.max_count && now.since(start) <= self.limit
    }

    fn add(&mut self, server: &Server, start: Instant) {
        let elapsed = server.runtime.now().since(start);
        self.times.push(Duration::from_micros(
            u64::try_from(elapsed.as_micros()).unwrap_or(u64::MAX),
        ));
    }

    fn sorted(mut self) -> Vec<Duration> {
        self.times.sort();
        self.times
    }
}

fn percentile(sorted: &[Duration], percent: usize) -> Duration {
    let index = (sorted.len() * percent).div_ceil(100).saturating_sub(1);
    sorted.get(index).copied().unwrap_or_default()
}

/// Claims and releases the test lock once. Returns false if the server rejects either.
async fn claim_and_release(server: &Server) -> Result<bool, Error> {
    let mode = ReleaseMode::Own {
        keep: Duration::ZERO,
    };
    let release = release(server.keys(), ClaimId::new(server.client, 1), mode);
    let release = release.to_call(None);
    // Take the key and the value from the release, so that it finds the lock that `SET` writes.
    let lock = &release.keys()[0];
    let value = &release.args()[0];

    let claim = cmd(["SET", lock, value, "NX", "PX", &KEY_TTL_MS.to_string()]);
    if server.request(claim).await? != Reply::Ok {
        return Ok(false);
    }

    let mut reply = server.request(eval_cmd(&release, false)).await?;
    if matches!(&reply, Reply::Error(code, _) if code == "NOSCRIPT") {
        reply = server.request(eval_cmd(&release, true)).await?;
    }

    Ok(as_number(&reply) == Some(1))
}

fn check_connections(server: &Server) -> Option<Finding> {
    let id = "redis.connections";
    let max = server
        .config_number("maxclients")
        .or_else(|| server.info_number("maxclients"))?;
    let used = server.info_number("connected_clients")?;
    let rejected = server.info_number("rejected_connections").unwrap_or(0);
    let detail =
        format!("{used} of {max} connections in use, {rejected} refused since the server started");

    if used * 10 < max * 9 {
        return Some(Finding::ok(id, "there is room for connections", detail));
    }

    Some(
        Finding::warning(id, "the server has almost no connections left", detail)
        .means("locks stay safe; but a client that has to reconnect is rejected and cannot renew, so its leases expire")
            .remedy(server.config_set("maxclients", &(max * 2).to_string())),
    )
}

fn check_idle_timeout(server: &Server, has_pushes: bool) -> Option<Finding> {
    let id = "redis.idle_timeout";
    let seconds = server.config_number("timeout")?;
    let detail = format!("timeout {seconds}");
    let means = "locks stay safe; but the next claim or renewal finds its connection closed, and has to connect first";

    let finding = match seconds {
        0 => return Some(Finding::ok(id, "idle connections stay open", detail)),
        // The idle timeout does not apply to subscribers, and all our clients subscribe.
        _ if has_pushes => {
            return Some(Finding::ok(id, "subscribed connections stay open", detail));
        }
        1..=30 => Finding::warning(id, "connections are closed between two renewals", detail),
        _ => Finding::note(id, "idle connections are closed", detail),
    };

    Some(
        finding
            .means(means)
            .costs("the connections that other applications leak stay open, and count towards maxclients")
            .remedy(server.config_set("timeout", "0")),
    )
}

/// Checks the output buffer of subscribers. The setting has a hard limit, a soft limit and a time
/// in seconds for each class of client, as in `normal 0 0 0 pubsub 33554432 8388608 60`.
fn check_buffer(server: &Server) -> Option<Finding> {
    let id = "redis.pubsub_buffer";
    let limits: Vec<&str> = server
        .config("client-output-buffer-limit")?
        .split(' ')
        .collect();
    let index = limits.iter().position(|word| *word == "pubsub")?;
    let [hard, soft, seconds] = limits.get(index + 1..index + 4)?.try_into().ok()?;

    let size = |text: &str| text.parse::<u64>().ok().filter(|&size| size > 0);
    let detail = format!("client-output-buffer-limit pubsub {hard} {soft} {seconds}");
    let min_size = [size(hard), size(soft)].into_iter().flatten().min();
    if min_size.is_none_or(|min_size| min_size >= 256 * 1024) {
        return Some(Finding::ok(id, "subscribers have room for pushes", detail));
    }

    Some(
        Finding::warning(id, "subscribers have little room for pushes", detail)
            .means("locks stay safe; but a client that is notified of many grants at once is disconnected, and has to reconnect and retry")
            .remedy(server.config_set("client-output-buffer-limit", "pubsub 33554432 8388608 60")),
    )
}

/// Checks that a push arrives on a test channel. Also returns the `SUBSCRIBE` and `PUBLISH`
/// replies.
pub(super) async fn check_push(server: &Server) -> Result<(Finding, [Reply; 2]), Error> {
    let id = "redis.push";
    let impact = POLLING_IMPACT;

    let (sender, mut messages) = mpsc::unbounded_channel();
    let on_push = Arc::new(move |push: PushInfo| {
        if push.kind == PushKind::Message {
            // After the check, no message is expected.
            let _ = sender.send(());
        }
    });
    let (subscriber, hello) = server.open_subscriber(on_push).await?;
    // `None` if the server has rejected `HELLO 3`, without which there are no pushes.
    let product = hello.map(|hello| Product::detect(|field| hello_field(&hello, field).is_some()));

    let channel = server.space().channel(server.client);
    let subscribed = server
        .request_on(&subscriber, vec![cmd(["SUBSCRIBE", &channel])])
        .await?
        .remove(0);
    let start = server.runtime.now();
    let published = server.request(cmd(["PUBLISH", &channel, "doctor"])).await?;

    let rejected = |command| {
        Finding::note(
            id,
            "no push was tried",
            format!("{command} is refused; see redis.rights.waiting"),
        )
        .means(impact)
    };

    let finding = if product == Some(Product::Garnet) {
        Finding::note(
            id,
            "pushes are not used",
            "clients do not subscribe on Garnet",
        )
        .means(impact)
    } else if product.is_none() {
        Finding::warning(
            id,
            "there are no pushes: RESP3 is not supported",
            "HELLO 3 is refused by the server or a proxy",
        )
        .means(impact)
        .remedy("# connect without the proxy, or let it pass HELLO")
    } else if Denial::from_reply(&subscribed).is_some() {
        rejected("SUBSCRIBE")
    } else if Denial::from_reply(&published).is_some() {
        rejected("PUBLISH")
    } else if let Some(error) = script_publish_error(server).await? {
        Finding::warning(id, "the server rejects PUBLISH from a script", error)
            .means(format!("{POLLING_IMPACT}; `release --force --now` fails for a mutex, and `release --force` takes until the holder's next renewal"))
            .remedy("# if the server wants channel and keys in one slot, as ElastiCache Serverless does: stop all clients, then add ?prefix={leasehold}: to the URL, and ~{leasehold}:* &{leasehold}:* to an ACL")
    } else if Runtime::timeout(Duration::from_secs(2), messages.recv())
        .await
        .is_some()
    {
        let elapsed = server.runtime.now().since(start);
        Finding::ok(
            id,
            "pushes arrive",
            format!(
                "a message on a test channel, after {} µs",
                elapsed.as_micros()
            ),
        )
    } else {
        let receivers = as_number(&published).unwrap_or(0);
        Finding::warning(
            id,
            "pushes do not arrive",
            format!("published to {receivers} subscribers, received nothing in 2 s"),
        )
        .means(impact)
        .remedy(server.cli_command(["CLIENT", "LIST", "TYPE", "pubsub"]))
    };

    Ok((finding, [subscribed, published]))
}

pub(super) const POLLING_IMPACT: &str =
    "locks stay safe; but waiters poll every 100 ms, which slows hand-offs and loads the server";

/// Returns the server's error for a `PUBLISH` from a script, if there is one.
async fn script_publish_error(server: &Server) -> Result<Option<String>, Error> {
    let reply = server
        .request(eval_cmd(&probe::publish(server.keys()), true))
        .await?;
    match reply {
        Reply::Bytes(_) => Ok(as_text(&reply)),
        _ => Ok(None),
    }
}

/// Checks the slow log for commands that blocked the server within the last hour.
pub(super) async fn check_slowlog(server: &Server) -> Result<Option<Finding>, Error> {
    let id = "redis.slow";
    let reply = server.request(cmd(["SLOWLOG", "GET", "32"])).await?;
    if matches!(reply, Reply::Error(..)) {
        return Ok(None);
    }

    let now = server.runtime.wall_micros() / 1_000_000;
    let recent = as_list(&reply)
        .iter()
        .filter_map(|entry| parse_slow_entry(entry, now))
        .max();

    Ok(Some(match recent {
        Some((us, name)) if us >= 100_000 => {
            let detail = format!(
                "{name} took {:?} within the last hour",
                Duration::from_micros(us)
            );
            let means = "locks stay safe; but meanwhile nothing was granted or renewed: leases shorter than about six times that were in doubt, or lost";
            let severity = if us >= 1_000_000 {
                Severity::Warning
            } else {
                Severity::Note
            };

            let inspect = server.cli_command(["SLOWLOG", "GET", "10"]);
            let reset = server.cli_command(["SLOWLOG", "RESET"]);
            Finding::found(id, severity, "a command blocked the server", detail)
                .means(means)
                .remedy(format!("{inspect}\n{reset}    # once the cause is known"))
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
fn parse_slow_entry(entry: &Reply, now: u64) -> Option<(u64, String)> {
    let entry = as_list(entry);
    let number = |index: usize| as_text(entry.get(index)?)?.parse::<u64>().ok();
    let timestamp = number(1)?;
    let us = number(2)?;
    let name = as_list(entry.get(3)?).first().and_then(as_text)?;

    let name: String = name
        .chars()
        .filter(char::is_ascii_alphanumeric)
        .take(24)
        .collect();

    (now.abs_diff(timestamp) < 3600).then(|| (us, name.to_ascii_uppercase()))
}
