//! Checks that the server keeps its data: eviction, memory, persistence, and writes.

use super::server::{Server, format_bytes};
use crate::engines::redis::transport::features::Product;
use crate::finding::Finding;

const EVICTION_ID: &str = "redis.eviction";

pub(super) fn run_checks(server: &Server) -> Vec<Finding> {
    [
        check_eviction(server),
        check_memory(server),
        check_persistence(server),
        check_fsync(server),
        check_disk(server),
    ]
    .into_iter()
    .flatten()
    .collect()
}

fn maxmemory(server: &Server) -> Option<u64> {
    server
        .config_number("maxmemory")
        .or_else(|| server.info_number("maxmemory"))
}

fn eviction_policy(server: &Server) -> Option<&str> {
    server
        .config("maxmemory-policy")
        .or_else(|| server.info("maxmemory_policy"))
}

fn check_eviction(server: &Server) -> Option<Finding> {
    let id = EVICTION_ID;
    let Some(policy) = eviction_policy(server) else {
        return check_hidden_policy(server);
    };
    let limit = maxmemory(server);
    let is_unlimited = limit == Some(0);

    let evicted = server.info("evicted_keys").unwrap_or("unknown");
    let limit_text = match limit {
        None => "maxmemory unknown".into(),
        Some(0) => "no maxmemory".into(),
        Some(limit) => format!("maxmemory {}", format_bytes(limit)),
    };
    let detail = format!("maxmemory-policy {policy}, {limit_text}, evicted keys so far: {evicted}");

    if policy == "noeviction" {
        return Some(Finding::ok(id, "no key is evicted", detail));
    }

    let scope = if policy.starts_with("volatile") {
        "every lock has a TTL, which is what this policy evicts"
    } else {
        "any key may be evicted"
    };
    let has_copies = server.target.survives_eviction(policy);
    let finding = if has_copies && (is_unlimited || policy.starts_with("volatile")) {
        Finding::note(id, "locks are slower on a server that evicts keys", detail)
            .means("with a maxmemory, each lock needs a script and a copy, from which it is restored after an eviction")
    } else if has_copies {
        Finding::warning(id, "the server may evict the copies of its locks", detail).means(
            "grants then pause while running holders restore their locks, and reservations and cooldowns can be lost",
        )
    } else if is_unlimited {
        Finding::warning(id, "the server would evict locks if it had a maxmemory", detail).means(
            format!(
                "nothing at present; with a maxmemory set, two may hold the lock after an eviction: {scope}"
            ),
        )
    } else {
        Finding::danger(id, "the server may evict locks", detail).means(format!(
            "two may hold the lock after an eviction, {scope}: the lock is granted again, and the holder is notified at its next renewal, up to a \
            third of its TTL later. Tokens keep rising unless the server's clock goes back"
        ))
    };

    let cost = "once the memory is full, the server rejects the writes of every application, so a cache needs a server of its own";
    Some(
        finding
            .costs(cost)
            .remedy(server.config_set("maxmemory-policy", "noeviction")),
    )
}

fn check_hidden_policy(server: &Server) -> Option<Finding> {
    let product = Product::detect(|field| server.info(field).is_some());
    if product == Product::Garnet || maxmemory(server) == Some(0) {
        return None;
    }

    let means = if !server.target.may_keep_copies {
        "if the server evicts keys, two may hold the lock after an eviction"
    } else if server.target.in_cluster {
        "each lock needs a script and a copy, from which it is restored after an eviction. An allkeys policy can evict both, and two may then hold the lock"
    } else {
        "each lock needs a script and a copy, from which it is restored after an eviction"
    };
    let detail = "neither INFO nor CONFIG GET shows maxmemory-policy";
    Some(Finding::note(EVICTION_ID, "the server may evict keys", detail).means(means))
}

fn check_memory(server: &Server) -> Option<Finding> {
    let id = "redis.memory";
    let used = server.info_number("used_memory")?;
    let limit = maxmemory(server)?;
    if limit == 0 {
        return Some(Finding::ok(
            id,
            "there is memory left",
            format!("{} used, no maxmemory", format_bytes(used)),
        ));
    }

    let detail = format!("{} of {} used", format_bytes(used), format_bytes(limit));
    let means = "unless keys are evicted, claims are rejected with OOM, so free locks are not granted. Renewals and \
    releases still work, so locks stay safe";
    let remedy = raise_maxmemory(server)?;

    // At least 90 % of the limit is used.
    let is_nearly_full = used / 9 >= limit / 10;

    Some(if used >= limit {
        Finding::danger(id, "the server's memory is used up", detail)
            .means(means)
            .costs(MAXMEMORY_COST)
            .remedy(remedy)
    } else if is_nearly_full {
        Finding::warning(id, "the server's memory is nearly used up", detail)
            .means(means)
            .costs(MAXMEMORY_COST)
            .remedy(remedy)
    } else {
        Finding::ok(id, "there is memory left", detail)
    })
}

const MAXMEMORY_COST: &str =
    "the system kills the server if its host or container lacks the memory for a higher limit";

/// Returns the command that sets `maxmemory` to about 1.5 times the larger of limit and usage.
fn raise_maxmemory(server: &Server) -> Option<String> {
    let base = maxmemory(server)?.max(server.info_number("used_memory")?);
    Some(server.config_set("maxmemory", &format!("{}mb", (base >> 20) * 3 / 2 + 64)))
}

fn check_persistence(server: &Server) -> Option<Finding> {
    let id = "redis.persistence";
    let from_info = server.info("aof_enabled").map(|on| on == "1");
    let aof = server
        .config("appendonly")
        .map(|on| on == "yes")
        .or(from_info)?;

    if aof {
        return Some(Finding::ok(
            id,
            "grants are written to a log",
            "appendonly yes",
        ));
    }

    let impact = "two may hold the lock after a restart, unless its holder restores it (see redis.recovery). No holder restores a reservation or a \
    cooldown. Tokens keep rising unless the server's clock goes back";
    let finding = match server.config("save") {
        Some("") => Finding::danger(
            id,
            "persistence is off: a restart forgets all locks",
            "appendonly no, no save points",
        )
        .means(impact),
        Some(points) => Finding::warning(
            id,
            "only snapshots are kept: a crash loses all locks since the last one",
            format!("appendonly no, save points {points:?}"),
        )
        .means(format!(
            "a clean shutdown keeps all locks. If the server crashes, {impact}"
        )),
        None => Finding::warning(
            id,
            "there is no log of grants: a crash forgets locks",
            "appendonly no; save points are not seen",
        )
        .means(impact),
    };

    let cost = "the server forks to write all its data, and rejects the writes of every application while its disk is full";
    Some(
        finding
            .costs(cost)
            .remedy(server.config_set("appendonly", "yes")),
    )
}

fn check_fsync(server: &Server) -> Option<Finding> {
    let id = "redis.fsync";
    if server.config("appendonly")? != "yes" {
        return None;
    }

    let mode = server.config("appendfsync")?;
    let detail = format!("appendfsync {mode}");
    let finding = match mode {
        "always" => return Some(Finding::ok(id, "a grant is on disk before it is reported", detail)),
        "everysec" => Finding::note(id, "a crash may forget the last two seconds of grants", detail)
            .means("two may hold the lock after a crash of the server, if it was granted in the two seconds before, unless its holder restores it"),
        _ => Finding::warning(id, "a crash of the host may forget the last half minute of grants", detail)
            .means("two may hold the lock after a crash of the server's host, if it was granted since the system last wrote, unless its holder restores it"),
    };

    let cost = "the writes of every application wait for the disk, and the server exits if it cannot write there";
    Some(
        finding
            .costs(cost)
            .remedy(server.config_set("appendfsync", "always")),
    )
}

const BGSAVE_COST: &str = "BGSAVE forks the server, which can double its memory. If it fails, the server may reject all writes";

/// Checks the server's statistics of its disk. Another check tries a write.
fn check_disk(server: &Server) -> Option<Finding> {
    let id = "redis.disk";
    let snapshot = server.info("rdb_last_bgsave_status")?;
    let log = server.info("aof_last_write_status")?;

    let detail = format!("last snapshot {snapshot}, last write to the log {log}");
    if snapshot == "ok" && log == "ok" {
        return Some(Finding::ok(id, "the server can write to its disk", detail));
    }

    Some(
        Finding::warning(id, "the server cannot write to its disk", detail)
            .means("a restart loses what was not written, so two may hold the lock; and the server may reject all writes with MISCONF")
            .costs(BGSAVE_COST)
            .remedy(format!("{}\n{}", server.cli_command(["CONFIG", "GET", "dir"]), server.cli_command(["BGSAVE"]))),
    )
}

/// Reports the result of the test write, if there was one.
pub(super) fn check_writes(
    server: &Server,
    result: Option<&Result<(), String>>,
) -> Option<Finding> {
    let code = result?.as_ref().err().map(String::as_str);
    Some(report_write(server, code))
}

/// `code` is the server's error code, if it rejected the write.
fn report_write(server: &Server, code: Option<&str>) -> Finding {
    let id = "redis.writes";
    let detail = |code: &str| format!("SET of a test key: {code}");
    let rejected = |title: &str, code: &str| {
        Finding::danger(id, title, detail(code))
            .means("locks do not work: nothing is granted until the server takes writes again")
    };

    match code {
        None => Finding::ok(id, "the server takes writes", detail("OK")),
        Some(code @ "READONLY") => rejected("the server takes no writes: it is a replica", code)
            .remedy(server.cli_command(["ROLE"])),
        Some(code @ "MASTERDOWN") => rejected(
            "the server takes no writes: it is a replica that lost its primary",
            code,
        )
        .remedy(server.cli_command(["ROLE"])),
        Some(code @ "OOM") => {
            let inspect = || server.cli_command(["INFO", "memory"]);
            rejected("the server takes no writes: it is out of memory", code)
                .costs(MAXMEMORY_COST)
                .remedy(raise_maxmemory(server).unwrap_or_else(inspect))
        }
        Some(code @ "MISCONF") => {
            rejected("the server takes no writes: it cannot save its data", code)
                .costs(BGSAVE_COST)
                .remedy(server.cli_command(["BGSAVE"]))
        }
        Some(code @ "NOREPLICAS") => rejected(
            "the server takes no writes: too few replicas are connected",
            code,
        )
        .remedy(server.cli_command(["INFO", "replication"])),
        Some(code @ ("MOVED" | "ASK" | "CLUSTERDOWN" | "CROSSSLOT")) => {
            rejected("the server is a node of a cluster", code)
                .remedy("# use a redis+cluster:// URL, and check CLUSTER INFO")
        }
        Some(code) => rejected("the server rejects writes", code).remedy(server.cli_command([
            "SET",
            &server.keys().lock,
            "1",
            "PX",
            "1",
        ])),
    }
}
