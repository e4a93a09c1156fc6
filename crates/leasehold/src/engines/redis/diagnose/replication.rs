//! Checks the server's version, role, cluster mode and replicas, and which settings are readable.

use super::server::{Denial, Server};
use crate::engines::redis::transport::handshake::check_version;
use crate::finding::Finding;
use crate::finding::text;
use crate::url::{Url, with_options};

/// How many seconds a replica may be silent. Each replica reports once a second.
const LAG_MAX: u64 = 10;

pub(super) fn checks(server: &Server) -> Vec<Finding> {
    let all =
        [version(server), role(server), cluster(server), replicas(server), min_replicas(server)];
    all.into_iter().flatten().chain([view(server)]).collect()
}

fn version(server: &Server) -> Option<Finding> {
    let id = "redis.version";
    let compatible = server.info("redis_version")?;
    let seen = match server.info("valkey_version") {
        Some(version) => format!("Valkey {version}, compatible with Redis {compatible}"),
        None => format!("Redis {compatible}"),
    };
    Some(if check_version(Some(compatible)).is_err() {
        Finding::danger(id, "the server is too old", seen)
            .means("locks do not work: Leasehold rejects it when connecting, since its scripts need Redis 6.0")
            .remedy("# install Redis 6.0 or newer, or Valkey")
    } else {
        Finding::ok(id, "the server is new enough", seen)
    })
}

fn role(server: &Server) -> Option<Finding> {
    let id = "redis.role";
    if server.info("redis_mode") == Some("sentinel") {
        return Some(
            Finding::danger(id, "the server is a Sentinel", "redis_mode sentinel")
                .means("locks do not work: a Sentinel stores no keys. To find the primary through it, use redis+sentinel://HOST/NAME")
                .remedy(server.command(["SENTINEL", "MASTERS"])),
        );
    }
    let role = server.info("role")?;
    if role == "master" {
        return Some(Finding::ok(id, "the server is a primary", "role master"));
    }
    let (host, port) = (
        server.info("master_host").unwrap_or("HOST"),
        server.info("master_port").unwrap_or("PORT"),
    );
    let link = server.info("master_link_status").unwrap_or("unknown");
    Some(
        Finding::danger(
            id,
            "the server is a replica",
            format!("role {role}, primary {host}:{port}, link {link}"),
        )
        .means("locks do not work: a replica takes no writes, so nothing is granted here")
        .remedy(at_primary(&server.url, host, port)),
    )
}

/// Returns the command that checks the same store on another host, without secrets. Database,
/// prefix and TLS are those of the replica.
fn at_primary(url: &str, host: &str, port: &str) -> String {
    let host = if host.contains(':') { format!("[{host}]") } else { host.to_owned() };
    let bare = text::without_user(url);
    let bare = Url::parse(&bare);
    let mut options: Vec<&str> = bare.options().collect();
    let (scheme, path) = match bare.scheme_name() {
        scheme @ ("redis" | "rediss") => (scheme, bare.path().to_owned()),
        // The URL of a socket has its database as an option.
        _ => {
            let database = options.extract_if(.., |option| option.starts_with("db="));
            ("redis", database.map(|option| option.replace("db=", "/")).collect())
        }
    };
    let there = with_options(&format!("{scheme}://{host}:{port}{path}"), &options);
    let hint = if text::has_secret(url) {
        "    # put the user and the password of the current URL before the host"
    } else {
        ""
    };
    text::leasehold(&there, "doctor", [""; 0]) + hint
}

fn cluster(server: &Server) -> Option<Finding> {
    let id = "redis.cluster";
    if server.is_in_cluster() {
        let coverage = server.config("cluster-require-full-coverage")?;
        let seen = format!("cluster-require-full-coverage {coverage}");
        if coverage == "no" {
            return Some(Finding::ok(id, "a dead shard stops its own locks only", seen));
        }
        return Some(
            Finding::note(id, "one dead shard stops the locks of all shards", seen)
                .means("locks stay safe, but are unavailable while any slot has no node")
                .remedy(server.set("cluster-require-full-coverage", "no")),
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

fn replicas(server: &Server) -> Option<Finding> {
    let id = "redis.replicas";
    let count = server.info_number("connected_slaves")?;
    if count == 0 {
        return Some(Finding::ok(id, "no failover can lose a grant", "no replica"));
    }
    let known: Vec<&str> = (0..count).filter_map(|at| server.info(&format!("slave{at}"))).collect();
    let shown: Vec<String> = known
        .iter()
        .take(3)
        .enumerate()
        .map(|(at, said)| format!("replica {at}: {said}"))
        .collect();
    let seen = format!("{count} connected; {}", shown.join("; "));
    if let Some(said) = known.iter().find(|said| is_behind(said)) {
        let of = |name| replicas_field(said, name).unwrap_or("unknown");
        return Some(
            Finding::warning(id, "a replica is out of sync", seen)
                .means(
                    "if it takes over, all grants since its last sync are lost: two may hold the lock until the old holders' next \
                    renewals, and tokens may fall if its clock is behind. Without a failover nothing is lost",
                )
                .remedy(text::command_line(["redis-cli", "-h", of("ip"), "-p", of("port"), "INFO", "replication"])),
        );
    }
    Some(Finding::note(id, "a failover can lose a grant", seen).means(
        "replication is asynchronous. If a replica that lacks a grant takes over, two may hold the lock until the old holder's next renewal, and \
        tokens may fall if its clock is behind; a resource that compares claim ids too stays safe. Without a failover nothing is lost",
    ))
}

/// Host and port of each connected replica, as the primary names them.
pub(super) fn replica_addresses(server: &Server) -> Vec<(String, u16)> {
    let address = |said: &str| {
        let host = replicas_field(said, "ip")?.to_owned();
        Some((host, replicas_field(said, "port")?.parse().ok()?))
    };
    let known = (0..).map_while(|at| server.info(&format!("slave{at}")));
    known.filter_map(address).collect()
}

/// `ip=10.0.0.2,port=6379,state=online,offset=1234,lag=0`
fn replicas_field<'s>(said: &'s str, name: &str) -> Option<&'s str> {
    said.split(',').find_map(|field| field.strip_prefix(name)?.strip_prefix('='))
}

/// Returns true if a replica is not fully synced, or was silent for longer than a failover takes.
fn is_behind(said: &str) -> bool {
    let lag = replicas_field(said, "lag").and_then(|lag| lag.parse::<u64>().ok()).unwrap_or(0);
    replicas_field(said, "state").is_some_and(|state| state != "online") || lag > LAG_MAX
}

fn min_replicas(server: &Server) -> Option<Finding> {
    let id = "redis.min_replicas";
    let (count, least) =
        (server.info_number("connected_slaves")?, server.config_number("min-replicas-to-write")?);
    let seen = format!("min-replicas-to-write {least}, {count} connected");
    if count > 0 && least > 0 && server.info("redis_version").is_some_and(ignores_min_replicas) {
        return Some(
            Finding::warning(id, "this version ignores min-replicas-to-write in scripts", seen)
                .means("a primary that was cut off goes on granting. If a replica takes over meanwhile, two may hold the lock while both servers are reachable")
                .remedy("# install Redis 6.2.7 or newer, or Valkey"),
        );
    }
    if count == 0 || least > 0 {
        return Some(Finding::ok(id, "a primary that was cut off takes no writes for long", seen));
    }
    let remedy = server.set("min-replicas-to-write", "1");
    Some(
        Finding::warning(id, "a primary that was cut off from its replicas goes on granting", seen)
            .means("if a replica takes over meanwhile, two servers grant the same locks: two may hold the lock while both servers are reachable")
            .remedy(match count {
                // Each restart of the only replica would stop all locks.
                1 => format!("# add a second replica, and only then: {remedy}"),
                _ => remedy,
            }),
    )
}

/// True for Redis 6.0.0 to 6.2.6.
fn ignores_min_replicas(version: &str) -> bool {
    let patch = version.strip_prefix("6.2.").and_then(|patch| patch.parse::<u32>().ok());
    version.starts_with("6.0.") || patch.is_some_and(|patch| patch < 7)
}

fn view(server: &Server) -> Finding {
    let id = "redis.view";
    if server.unseen.is_empty() {
        return Finding::ok(id, "all settings can be seen", "INFO and CONFIG GET are allowed");
    }
    let what: Vec<String> = server
        .unseen
        .iter()
        .map(|(what, denial)| match denial {
            Denial::Unknown => format!("{what} is switched off"),
            _ => format!("{what} is refused to the user {}", server.user),
        })
        .collect();
    let missing = |name| server.unseen.iter().any(|(what, _)| *what == name);
    let hidden = match (missing("INFO"), missing("CONFIG GET")) {
        (true, true) => "eviction policy, persistence, replicas, connections, buffers",
        (true, false) => "replicas, connections",
        _ => "save points, appendfsync, min-replicas-to-write, timeout, buffers of subscribers",
    };
    let check = Finding::note(
        id,
        "some settings cannot be seen",
        format!("{}; not seen: {hidden}", what.join(", ")),
    )
    .means("nothing by itself; what is not seen is not checked");
    let mendable = server.unseen.iter().filter(|(_, denial)| *denial == Denial::Command);
    let rights: Vec<&str> =
        mendable.map(|(what, _)| if *what == "INFO" { "+info" } else { "+config|get" }).collect();
    if rights.is_empty() {
        return check;
    }
    check.remedy(server.command(["ACL", "SETUSER", &server.user].into_iter().chain(rights)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_primary_is_named_as_the_replica_was_and_no_password_is_shown() {
        let of = |url| at_primary(url, "10.0.0.1", "6380");
        assert_eq!(of("redis://h"), "leasehold doctor --url redis://10.0.0.1:6380");
        assert_eq!(
            of("rediss://h:7/3?prefix=x"),
            "leasehold doctor --url 'rediss://10.0.0.1:6380/3?prefix=x'"
        );
        let hidden = of("redis://app:pw@h:7/3");
        assert!(
            hidden.starts_with("leasehold doctor --url redis://10.0.0.1:6380/3    # put the user"),
            "{hidden}"
        );
        assert!(!hidden.contains("pw@"), "{hidden}");
        let socket = of("redis+unix:///s?db=2&user=u&password=pw77&prefix=x");
        assert!(
            socket
                .starts_with("leasehold doctor --url 'redis://10.0.0.1:6380/2?prefix=x'    # put"),
            "{socket}"
        );
        assert!(
            at_primary("redis://h", "::1", "1").ends_with("redis://[::1]:1'"),
            "{}",
            at_primary("redis://h", "::1", "1")
        );
    }

    #[test]
    fn the_versions_that_ignore_min_replicas_in_scripts_are_known() {
        let ignore = ["6.2.0", "6.2.6", "6.2.7", "6.2.14", "7.0.2"].map(ignores_min_replicas);
        assert_eq!(ignore, [true, true, false, false, false]);
    }

    #[test]
    fn a_replica_that_is_silent_or_not_online_is_behind() {
        let said = |state: &str, lag: u64| {
            format!("ip=10.0.0.2,port=6379,state={state},offset=1234,lag={lag}")
        };
        assert!(
            !is_behind(&said("online", 10))
                && is_behind(&said("online", 11))
                && is_behind(&said("send_bulk", 0))
        );
    }
}
