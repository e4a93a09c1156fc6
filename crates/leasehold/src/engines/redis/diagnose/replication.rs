//! Checks the server's version, role, cluster mode and replicas, and which settings are readable.

use super::server::{Denial, Server};
use crate::engine::Confirmation;
use crate::engines::redis::transport::handshake::check_version;
use crate::engines::redis::transport::info::subfield;
use crate::error::ErrorKind;
use crate::finding::Finding;
use crate::finding::text;
use crate::url::settings::format_address;
use crate::url::{Scheme, Url};

/// How many seconds a replica may be silent. Each replica reports once a second.
const MAX_LAG_SECS: u64 = 10;

pub(super) fn run_checks(server: &Server) -> Vec<Finding> {
    let findings = [
        check_version_info(server),
        check_role(server),
        check_cluster(server),
        check_replicas(server),
        check_replica_wait(server),
        check_min_replicas(server),
    ];

    findings
        .into_iter()
        .flatten()
        .chain([check_visibility(server)])
        .collect()
}

fn check_version_info(server: &Server) -> Option<Finding> {
    let id = "redis.version";
    let compatible = server.info("redis_version")?;
    let detail = match server.info("valkey_version") {
        Some(version) => format!("Valkey {version}, compatible with Redis {compatible}"),
        None => format!("Redis {compatible}"),
    };

    Some(if check_version(Some(compatible)).is_err() {
        Finding::danger(id, "the server is too old", detail)
            .means("locks do not work: Leasehold rejects it when connecting, since its scripts need Redis 6.0")
            .remedy("# install Redis 6.0 or newer, or Valkey")
    } else {
        Finding::ok(id, "the server is new enough", detail)
    })
}

fn check_role(server: &Server) -> Option<Finding> {
    let id = "redis.role";
    if server.info("redis_mode") == Some("sentinel") {
        return Some(
            Finding::danger(id, "the server is a Sentinel", "redis_mode sentinel")
                .means("locks do not work: a Sentinel stores no keys. To find the primary through it, use redis+sentinel://HOST/NAME")
                .remedy(server.cli_command(["SENTINEL", "MASTERS"])),
        );
    }

    let role = server.info("role")?;
    if role == "master" {
        return Some(Finding::ok(id, "the server is a primary", "role master"));
    }

    let host = server.info("master_host").unwrap_or("HOST");
    let port = server.info("master_port").unwrap_or("PORT");
    let link = server.info("master_link_status").unwrap_or("unknown");
    Some(
        Finding::danger(
            id,
            "the server is a replica",
            format!("role {role}, primary {host}:{port}, link {link}"),
        )
        .means("locks do not work: a replica takes no writes, so nothing is granted here")
        .remedy(doctor_for_primary(&server.url, host, port)),
    )
}

/// Returns the command that checks the same store on another host, without secrets. Database,
/// prefix and TLS are those of the replica.
fn doctor_for_primary(url: &Url, host: &str, port: &str) -> String {
    let mut primary_url = url
        .without_secrets()
        .for_redis_server(&format_address(host, port));
    // In the other URLs, the path is a socket or the name of a primary.
    if url.scheme != Scheme::Redis || url.is_redis_socket() {
        primary_url.path.clear();
    }

    let hint = if url.has_secret() {
        "    # put the user and the password of the current URL before the host"
    } else {
        ""
    };
    text::leasehold(&primary_url, "doctor", [""; 0]) + hint
}

fn check_cluster(server: &Server) -> Option<Finding> {
    let id = "redis.cluster";
    if server.is_in_cluster() {
        let coverage = server.config("cluster-require-full-coverage")?;
        let detail = format!("cluster-require-full-coverage {coverage}");
        if coverage == "no" {
            return Some(Finding::ok(
                id,
                "a dead shard stops its own locks only",
                detail,
            ));
        }

        return Some(
            Finding::note(id, "one dead shard stops the locks of all shards", detail)
                .means("locks stay safe, but are unavailable while any slot has no node")
                .costs("every application then sees a part of its data while a shard is down")
                .remedy(server.config_set("cluster-require-full-coverage", "no")),
        );
    }

    Some(match server.info("cluster_enabled")? {
        "0" => Finding::ok(id, "the server is not a cluster node", "cluster_enabled 0"),
        other => Finding::danger(
            id,
            "the server is a node of a cluster",
            format!("cluster_enabled {other}"),
        )
        .means("locks do not work: the node rejects names in other nodes' slots")
        .remedy("# write redis+cluster://HOST:PORT"),
    })
}

fn check_replicas(server: &Server) -> Option<Finding> {
    let id = "redis.replicas";
    let count = server.info_number("connected_slaves")?;
    if count == 0 {
        return Some(Finding::ok(
            id,
            "no failover can lose a grant",
            "no replica",
        ));
    }

    let lines: Vec<&str> = (0..count)
        .filter_map(|i| server.info(&format!("slave{i}")))
        .collect();
    let examples: Vec<String> = lines
        .iter()
        .take(3)
        .enumerate()
        .map(|(i, line)| format!("replica {i}: {line}"))
        .collect();
    let detail = format!("{count} connected; {}", examples.join("; "));

    if let Some(line) = lines.iter().find(|line| is_behind(line)) {
        let field = |name| subfield(line, name).unwrap_or("unknown");
        return Some(
            Finding::warning(id, "a replica is out of sync", detail)
                .means(
                    "if it takes over, all grants since its last sync are lost: two may hold the lock until the old holders' next \
                    renewals, and tokens may fall if its clock is behind. Without a failover nothing is lost",
                )
                .remedy(text::command_line(["redis-cli", "-h", field("ip"), "-p", field("port"), "INFO", "replication"])),
        );
    }

    // `check_replica_wait` says what remains of the risk.
    if server.target.replicas != Confirmation::None && server.wait_refusal.is_none() {
        return Some(Finding::ok(id, "the replicas are in sync", detail));
    }

    Some(Finding::note(id, "a failover can lose a grant", detail).means(
        "replication is asynchronous. If a replica that lacks a grant takes over, two may hold the lock until the old holder's next renewal, and \
        tokens may fall if its clock is behind; a resource that compares claim ids too stays safe. Without a failover nothing is lost",
    ))
}

/// These are only notes, since a warning would change the exit code for a setup that works.
fn check_replica_wait(server: &Server) -> Option<Finding> {
    let id = "redis.replicas.wait";
    if server.target.replicas == Confirmation::OnlineReplica
        && let Some(finding) = check_wait_commands(server)
    {
        return Some(finding);
    }

    server.info("connected_slaves")?;
    let count = server.replicas.online.len();
    let use_auto = "# write replicas=auto in the URL of every client";
    let would_work =
        !server.target.read_only && server.wait_refusal.is_none() && server.replicas.is_responding;

    match server.target.replicas {
        Confirmation::None if !would_work => None,
        Confirmation::None => Some(
            Finding::note(id, "grants do not wait for a replica", format!("{count} connected"))
                .means("a crash of the primary loses the latest locks. With the option, a lock is granted only once a replica has it")
                .costs("each grant takes longer, and none is made while every replica hangs")
                .remedy(use_auto),
        ),
        Confirmation::Replicas(required) if count <= required.into() => Some(
            Finding::note(id, "a failover stops all locks", format!("replicas={required}, {count} connected"))
                .means("the promoted server has too few replicas, so no lock is granted or renewed until another one is in sync")
                .remedy(format!("{use_auto}, or add a replica")),
        ),
        Confirmation::OnlineReplica if count == 0 => Some(
            Finding::note(id, "there is no replica to wait for", "0 connected")
                .means("grants count at once until a replica is online"),
        ),
        Confirmation::OnlineReplica if count > 1 => Some(
            Finding::note(id, "grants wait for one of several replicas", format!("{count} connected"))
                .means("a failover can still promote another one, which lacks the latest locks"),
        ),
        _ => Some(Finding::ok(id, "grants wait for replicas", format!("{count} connected"))),
    }
}

/// Reports a command that `replicas=auto` lacks. Only a URL that names the option then fails.
fn check_wait_commands(server: &Server) -> Option<Finding> {
    let id = "redis.replicas.wait";
    let info_denial = server.unreadable.iter().find(|(name, _)| *name == "INFO");
    let (command, is_denied) = match (&server.wait_refusal, info_denial) {
        _ if server.target.read_only => return None,
        (Some(error), _) => ("WAIT", error.kind() == ErrorKind::Permission),
        (None, Some((_, denial))) => ("INFO", *denial == Denial::Command),
        (None, None) if server.info("connected_slaves").is_none() => ("INFO replication", false),
        (None, None) => return None,
    };

    let detail = if is_denied {
        format!("{command} is refused to the user {}", server.user)
    } else {
        format!("the server does not offer {command}")
    };
    let finding = if server.target.names_replicas {
        Finding::danger(id, "grants cannot wait for a replica", detail)
            .means("locks do not work with replicas=auto in the URL")
    } else {
        Finding::note(id, "grants do not wait for a replica", detail)
            .means("a primary that is cut off together with a client can give a lock two holders, and a crash can lose reservations")
    };

    Some(if is_denied {
        finding.remedy(server.cli_command(["ACL", "SETUSER", &server.user, "+wait", "+info"]))
    } else {
        finding
    })
}

/// Host and port of each connected replica, as the primary names them.
pub(super) fn replica_addresses(server: &Server) -> Vec<(String, u16)> {
    let address = |line: &str| {
        let host = subfield(line, "ip")?.to_owned();
        Some((host, subfield(line, "port")?.parse().ok()?))
    };
    let lines = (0..).map_while(|i| server.info(&format!("slave{i}")));
    lines.filter_map(address).collect()
}

/// Returns true if a replica is not fully synced, or was silent for longer than a failover takes.
fn is_behind(line: &str) -> bool {
    let lag = subfield(line, "lag")
        .and_then(|lag| lag.parse::<u64>().ok())
        .unwrap_or(0);
    subfield(line, "state").is_some_and(|state| state != "online") || lag > MAX_LAG_SECS
}

fn check_min_replicas(server: &Server) -> Option<Finding> {
    let id = "redis.min_replicas";
    let count = server.info_number("connected_slaves")?;
    let min = server.config_number("min-replicas-to-write")?;
    let detail = format!("min-replicas-to-write {min}, {count} connected");

    if count > 0
        && min > 0
        && server
            .info("redis_version")
            .is_some_and(ignores_min_replicas)
    {
        return Some(
            Finding::warning(id, "this version ignores min-replicas-to-write in scripts", detail)
                .means("a primary that was cut off goes on granting. If a replica takes over meanwhile, two may hold the lock while both servers are reachable")
                .remedy("# install Redis 6.2.7 or newer, or Valkey"),
        );
    }

    if count == 0 || min > 0 {
        return Some(Finding::ok(
            id,
            "a primary that was cut off takes no writes for long",
            detail,
        ));
    }

    let remedy = server.config_set("min-replicas-to-write", "1");
    Some(
        Finding::warning(id, "a primary that was cut off from its replicas goes on granting", detail)
            .means("if a replica takes over meanwhile, two servers grant the same locks: two may hold the lock while both servers are reachable")
            .costs("the server rejects the writes of every application while no replica is in sync")
            .remedy(match count {
                // Each restart of the only replica would stop all locks.
                1 => format!("# add a second replica, and only then: {remedy}"),
                _ => remedy,
            }),
    )
}

/// True for Redis 6.0.0 to 6.2.6.
fn ignores_min_replicas(version: &str) -> bool {
    let patch = version
        .strip_prefix("6.2.")
        .and_then(|patch| patch.parse::<u32>().ok());
    version.starts_with("6.0.") || patch.is_some_and(|patch| patch < 7)
}

fn check_visibility(server: &Server) -> Finding {
    let id = "redis.view";
    if server.unreadable.is_empty() {
        return Finding::ok(
            id,
            "all settings can be seen",
            "INFO and CONFIG GET are allowed",
        );
    }

    let reasons: Vec<String> = server
        .unreadable
        .iter()
        .map(|(command, denial)| match denial {
            Denial::Unknown => format!("{command} is switched off"),
            _ => format!("{command} is refused to the user {}", server.user),
        })
        .collect();

    let is_denied = |name| {
        server
            .unreadable
            .iter()
            .any(|(command, _)| *command == name)
    };
    let hidden = match (is_denied("INFO"), is_denied("CONFIG GET")) {
        (true, true) => "eviction policy, persistence, replicas, connections, buffers",
        (true, false) => "replicas, connections",
        _ => "save points, appendfsync, min-replicas-to-write, timeout, buffers of subscribers",
    };

    let finding = Finding::note(
        id,
        "some settings cannot be seen",
        format!("{}; not seen: {hidden}", reasons.join(", ")),
    )
    .means("nothing by itself; what is not seen is not checked");

    let fixable = server
        .unreadable
        .iter()
        .filter(|(_, denial)| *denial == Denial::Command);
    let rules: Vec<&str> = fixable
        .map(|(command, _)| {
            if *command == "INFO" {
                "+info"
            } else {
                "+config|get"
            }
        })
        .collect();
    if rules.is_empty() {
        return finding;
    }

    finding.remedy(server.cli_command(["ACL", "SETUSER", &server.user].into_iter().chain(rules)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn primary_url_keeps_options_and_hides_password() {
        let command = |url| doctor_for_primary(&Url::parse(url).unwrap(), "10.0.0.1", "6380");
        assert_eq!(
            command("redis://h"),
            "leasehold doctor --url redis://10.0.0.1:6380"
        );
        assert_eq!(
            command("rediss://h:7/3?prefix=x"),
            "leasehold doctor --url 'rediss://10.0.0.1:6380/3?prefix=x'"
        );

        let redacted = command("redis://app:pw@h:7/3");
        assert!(
            redacted
                .starts_with("leasehold doctor --url redis://10.0.0.1:6380/3    # put the user"),
            "{redacted}"
        );
        assert!(!redacted.contains("pw@"), "{redacted}");

        let socket = command("redis+unix:///s?db=2&user=u&password=pw77&prefix=x");
        assert!(
            socket.starts_with(
                "leasehold doctor --url 'redis://10.0.0.1:6380?db=2&prefix=x'    # put"
            ),
            "{socket}"
        );
        let ipv6 = doctor_for_primary(&Url::parse("redis://h").unwrap(), "::1", "1");
        assert!(ipv6.ends_with("redis://[::1]:1'"), "{ipv6}");
    }

    #[test]
    fn versions_that_ignore_min_replicas_are_detected() {
        let ignore = ["6.2.0", "6.2.6", "6.2.7", "6.2.14", "7.0.2"].map(ignores_min_replicas);
        assert_eq!(ignore, [true, true, false, false, false]);
    }

    #[test]
    fn lagging_or_offline_replica_is_behind() {
        let line = |state: &str, lag: u64| {
            format!("ip=10.0.0.2,port=6379,state={state},offset=1234,lag={lag}")
        };
        assert!(
            !is_behind(&line("online", 10))
                && is_behind(&line("online", 11))
                && is_behind(&line("send_bulk", 0))
        );
    }
}
