//! Checks that the server keeps its data: eviction, memory, persistence, and writes.

use super::server::{Server, bytes};
use crate::finding::Finding;

pub(super) fn checks(server: &Server) -> Vec<Finding> {
    [eviction(server), memory(server), persistence(server), fsync(server), disk(server)]
        .into_iter()
        .flatten()
        .collect()
}

fn maxmemory(server: &Server) -> Option<u64> {
    server.config_number("maxmemory").or_else(|| server.info_number("maxmemory"))
}

fn policy(server: &Server) -> Option<&str> {
    server.config("maxmemory-policy").or_else(|| server.info("maxmemory_policy"))
}

fn eviction(server: &Server) -> Option<Finding> {
    let id = "redis.eviction";
    let (policy, limit) = (policy(server)?, maxmemory(server)?);
    let evicted = server.info("evicted_keys").unwrap_or("unknown");
    let limited =
        if limit == 0 { "no maxmemory".into() } else { format!("maxmemory {}", bytes(limit)) };
    let seen = format!("maxmemory-policy {policy}, {limited}, evicted keys so far: {evicted}");
    if policy == "noeviction" {
        return Some(Finding::ok(id, "no key is evicted", seen));
    }
    let whose = if policy.starts_with("volatile") {
        "every lock has a TTL, which is what this policy evicts"
    } else {
        "any key may be evicted"
    };
    let check = if limit == 0 {
        Finding::warning(id, "the server would evict locks if it had a maxmemory", seen).means(
            format!(
                "nothing at present; with a maxmemory set, two may hold the lock after an eviction: {whose}"
            ),
        )
    } else {
        Finding::danger(id, "the server may evict locks", seen).means(format!(
            "two may hold the lock after an eviction, {whose}: the lock is granted again, and the holder is notified at its next renewal, up to a \
            third of its TTL later. Tokens keep rising unless the server's clock goes back"
        ))
    };
    Some(check.remedy(server.set("maxmemory-policy", "noeviction")))
}

fn memory(server: &Server) -> Option<Finding> {
    let id = "redis.memory";
    let (used, limit) = (server.info_number("used_memory")?, maxmemory(server)?);
    if limit == 0 {
        return Some(Finding::ok(
            id,
            "there is memory left",
            format!("{} used, no maxmemory", bytes(used)),
        ));
    }
    let seen = format!("{} of {} used", bytes(used), bytes(limit));
    let means = "unless keys are evicted, claims are rejected with OOM, so free locks are not granted. Renewals and \
    releases still work, so locks stay safe";
    let remedy = more_memory(server)?;
    Some(if used >= limit {
        Finding::danger(id, "the server's memory is used up", seen).means(means).remedy(remedy)
    } else if used / 9 >= limit / 10 {
        Finding::warning(id, "the server's memory is nearly used up", seen)
            .means(means)
            .remedy(remedy)
    } else {
        Finding::ok(id, "there is memory left", seen)
    })
}

/// Returns the command that sets `maxmemory` to about 1.5 times the larger of limit and usage.
fn more_memory(server: &Server) -> Option<String> {
    let most = maxmemory(server)?.max(server.info_number("used_memory")?);
    Some(server.set("maxmemory", &format!("{}mb", (most >> 20) * 3 / 2 + 64)))
}

fn persistence(server: &Server) -> Option<Finding> {
    let id = "redis.persistence";
    let by_info = server.info("aof_enabled").map(|on| on == "1");
    let aof = server.config("appendonly").map(|on| on == "yes").or(by_info)?;
    if aof {
        return Some(Finding::ok(id, "grants are written to a log", "appendonly yes"));
    }
    let forgets = "two may hold the lock after a restart: locks are granted again, and old holders are notified at their next renewal, up to a third of \
    their TTL later. Tokens keep rising unless the server's clock goes back";
    let check = match server.config("save") {
        Some("") => Finding::danger(
            id,
            "nothing is kept: a restart forgets all locks",
            "appendonly no, no save points",
        )
        .means(forgets),
        Some(points) => Finding::warning(
            id,
            "only snapshots are kept: a crash loses all locks since the last one",
            format!("appendonly no, save points {points:?}"),
        )
        .means(format!("a clean shutdown keeps all locks. If the server crashes, {forgets}")),
        None => Finding::warning(
            id,
            "there is no log of grants: a crash forgets locks",
            "appendonly no; save points are not seen",
        )
        .means(forgets),
    };
    Some(check.remedy(server.set("appendonly", "yes")))
}

fn fsync(server: &Server) -> Option<Finding> {
    let id = "redis.fsync";
    if server.config("appendonly")? != "yes" {
        return None;
    }
    let often = server.config("appendfsync")?;
    let seen = format!("appendfsync {often}");
    let check = match often {
        "always" => return Some(Finding::ok(id, "a grant is on disk before it is reported", seen)),
        "everysec" => Finding::note(id, "a crash may forget the last two seconds of grants", seen)
            .means("two may hold the lock after a crash of the server, if it was granted in the two seconds before, until the next renewal"),
        _ => Finding::warning(id, "a crash of the host may forget the last half minute of grants", seen)
            .means("two may hold the lock after a crash of the server's host, if it was granted since the system last wrote, until the next renewal"),
    };
    Some(check.remedy(server.set("appendfsync", "always")))
}

/// Checks the server's statistics of its disk. Another check tries a write.
fn disk(server: &Server) -> Option<Finding> {
    let id = "redis.disk";
    let (snapshot, log) =
        (server.info("rdb_last_bgsave_status")?, server.info("aof_last_write_status")?);
    let seen = format!("last snapshot {snapshot}, last write to the log {log}");
    if snapshot == "ok" && log == "ok" {
        return Some(Finding::ok(id, "the server can write to its disk", seen));
    }
    Some(
        Finding::warning(id, "the server cannot write to its disk", seen)
            .means("a restart loses what was not written, so two may hold the lock; and the server may reject all writes with MISCONF")
            .remedy(format!("{}\n{}", server.command(["CONFIG", "GET", "dir"]), server.command(["BGSAVE"]))),
    )
}

/// Reports the result of the test write, if there was one.
pub(super) fn writes(server: &Server, wrote: Option<&Result<(), String>>) -> Option<Finding> {
    let code = wrote?.as_ref().err().map(String::as_str);
    Some(written(server, code))
}

/// `code` is the server's error code, if it rejected the write.
fn written(server: &Server, code: Option<&str>) -> Finding {
    let id = "redis.writes";
    let seen = |code: &str| format!("SET of a test key: {code}");
    let refused = |title: &str, code: &str| {
        Finding::danger(id, title, seen(code))
            .means("locks do not work: nothing is granted until the server takes writes again")
    };
    match code {
        None => Finding::ok(id, "the server takes writes", seen("OK")),
        Some(code @ "READONLY") => refused("the server takes no writes: it is a replica", code)
            .remedy(server.command(["ROLE"])),
        Some(code @ "MASTERDOWN") => {
            refused("the server takes no writes: it is a replica that lost its primary", code)
                .remedy(server.command(["ROLE"]))
        }
        Some(code @ "OOM") => {
            let look = || server.command(["INFO", "memory"]);
            refused("the server takes no writes: it is out of memory", code)
                .remedy(more_memory(server).unwrap_or_else(look))
        }
        Some(code @ "MISCONF") => {
            refused("the server takes no writes: it cannot save its data", code)
                .remedy(server.command(["BGSAVE"]))
        }
        Some(code @ "NOREPLICAS") => {
            refused("the server takes no writes: too few replicas are connected", code)
                .remedy(server.command(["INFO", "replication"]))
        }
        Some(code @ ("MOVED" | "ASK" | "CLUSTERDOWN" | "CROSSSLOT")) => {
            refused("the server is a node of a cluster", code)
                .remedy("# name a server without cluster-enabled in the URL")
        }
        Some(code) => refused("the server rejects writes", code).remedy(server.command([
            "SET",
            &server.keys().lock,
            "1",
            "PX",
            "1",
        ])),
    }
}
