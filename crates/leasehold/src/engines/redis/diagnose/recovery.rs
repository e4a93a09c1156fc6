//! Checks that holders can restore their locks after a restart, a flush or a failover.

use super::permissions::acl_command;
use super::server::{Denial, Server, cmd, escape_glob};
use crate::error::Error;
use crate::finding::Finding;
use leasehold_wire::Reply;

const ID: &str = "redis.recovery";

pub(super) async fn check(server: &Server) -> Result<Finding, Error> {
    if !server.target.has_recovery {
        return Ok(turned_off());
    }

    // The server checks the key before it looks the script up, and clients ignore an empty message.
    let keys = server.space().recovery(server.target.db);
    let probes = vec![
        cmd(["EVALSHA", &"0".repeat(40), "1", &keys.state]),
        cmd(["PUBLISH", &keys.roll_call, ""]),
    ];
    let replies = server.request_all(probes).await?;
    let prefix = escape_glob(server.space().prefix());

    if Denial::from_reply(&replies[0]) == Some(Denial::Key) {
        let detail = format!("refused: the key {}", keys.state.replace('\u{1}', "\\x01"));
        return Ok(Finding::warning(ID, "holders cannot restore their locks", detail)
            .means("two may hold the lock after a restart, a flush or a failover, until the next renewal")
            .remedy(acl_command(server, [format!("~{prefix}*")])));
    }

    let lacks_channel = matches!(replies[1], Reply::Error(..));
    let lacks_run = server.info("run_id").is_none();
    Ok(match (lacks_channel, lacks_run) {
        (false, false) => Finding::ok(
            ID,
            "holders restore their locks after a loss of data",
            "the key, the channel and INFO may be used",
        ),
        _ => incomplete(server, lacks_channel, lacks_run),
    })
}

fn turned_off() -> Finding {
    Finding::note(
        ID,
        "holders do not restore their locks",
        "the URL has recovery=off, or an empty prefix",
    )
    .means("two may hold the lock after a restart, a flush or a failover, until the next renewal")
    .remedy("# use a prefix, and no recovery=off; another prefix selects other locks")
}

fn incomplete(server: &Server, lacks_channel: bool, lacks_run: bool) -> Finding {
    let mut missing = Vec::new();
    let mut losses = Vec::new();
    let mut rules = Vec::new();

    if lacks_channel {
        missing.push("PUBLISH on the channel for recoveries");
        losses.push("a flush, if other users have that channel");
        let channels = format!("&{}*", escape_glob(server.space().prefix()));
        rules.extend(["+@pubsub".to_owned(), channels]);
    }
    if lacks_run {
        missing.push("the run_id in INFO");
        losses.push("a failover or a restart from older data, if a new client connects first");
        rules.push("+info".to_owned());
    }

    let detail = format!("not available: {}", missing.join(", "));
    Finding::warning(ID, "some losses of data go unnoticed", detail)
        .means(format!(
            "two may hold the lock after {}",
            losses.join(", and after ")
        ))
        .remedy(acl_command(server, rules) + "    # unless a proxy rejects them")
}
