//! Checks of Sentinel and Cluster: the primary, slot coverage, and each server individually.

use super::{check_server, unique_name};
use crate::engine::{ClientInfo, Context, EventSender};
use crate::engines::redis::transport::cluster::Cluster;
use crate::engines::redis::transport::config::{Address, Target};
use crate::engines::redis::transport::connection::DeadlineWatch;
use crate::engines::redis::{NAME, NodeEventInbox};
use crate::error::Error;
use crate::finding::Finding;
use crate::runtime::Runtime;
use crate::url::{CredentialSource, Url};
use std::sync::Arc;

/// Checks that the Sentinels agree on the primary, and then checks the primary.
pub(super) async fn check_sentinel(
    url: &Url,
    runtime: &Runtime,
    read_only: bool,
) -> Result<Vec<Finding>, Error> {
    let target = Target::parse(url, &CredentialSource::default())?;
    let Address::Sentinel(sentinels) = &target.address else {
        return Ok(Vec::new());
    };

    let watch = DeadlineWatch::new(runtime.clone());
    let primary = sentinels.find_primary(&watch).await?;

    let id = "sentinel.answer";
    let majority = format!("{primary:?}");
    let mut findings = Vec::new();
    for (address, reply) in sentinels.query_all(&watch).await {
        let reply = reply.map(|reported| {
            reported.map(|(host, port)| format!("{:?}", primary.with_host(host, port)))
        });
        findings.push(match reply {
            Ok(Some(reported)) if reported == majority => {
                Finding::ok(id, "the sentinel knows the primary", format!("{address} names {majority}"))
            }
            Ok(Some(reported)) => Finding::warning(
                id,
                "the sentinel names another server",
                format!("{address} names {reported}, and most name {majority}"),
            )
            .means("a failover is under way, or this sentinel was cut off; locks follow the others"),
            Ok(None) => Finding::warning(id, "the sentinel does not know the primary", address)
                .means("it takes no part in a failover; if half of the sentinels do not know it, no client can connect"),
            Err(error) => Finding::warning(id, "a sentinel does not respond", error.to_string())
            .means("if half of them do not respond, no client can connect, and no failover happens"),
        });
    }

    for (sentinel, channels) in sentinels.denied_channels() {
        findings.push(report_denied_channels(sentinel, &channels));
    }
    findings.extend(sentinels.denying_replicas().map(report_denied_replicas));

    findings.extend(
        check_server(
            Target {
                address: primary,
                read_only,
                ..target
            },
            unique_name(),
            url,
            runtime,
        )
        .await?,
    );
    Ok(findings)
}

/// This is only a note, since a warning would change the exit code for a user that works.
fn report_denied_channels(sentinel: &Target, channels: &[&str]) -> Finding {
    let address = &sentinel.address;
    let user = sentinel.user.as_deref().unwrap_or("default");
    let rules: Vec<String> = channels.iter().map(|name| format!("&{name}")).collect();

    Finding::note(
        "sentinel.channels",
        "the sentinel does not announce failovers to this user",
        format!("{address:?} denies SUBSCRIBE to {}", channels.join(", ")),
    )
    .means("clients notice a failover late, so a planned one can lose locks")
    .remedy(format!(
        "# on the sentinel {address:?}: ACL SETUSER {user} +subscribe {}",
        rules.join(" ")
    ))
}

fn report_denied_replicas(sentinel: &Target) -> Finding {
    let address = &sentinel.address;
    let user = sentinel.user.as_deref().unwrap_or("default");

    Finding::note(
        "sentinel.replicas",
        "the sentinel does not show this user its replicas",
        format!("{address:?} denies SENTINEL REPLICAS"),
    )
    .means("a client that starts during a planned failover can lose its locks, and only the primary's own list decides whether grants wait for a replica")
    .remedy(format!(
        "# on the sentinel {address:?}: ACL SETUSER {user} +sentinel|replicas"
    ))
}

/// Checks each primary of a Cluster.
pub(super) async fn check_cluster(
    url: &Url,
    runtime: &Runtime,
    read_only: bool,
) -> Result<Vec<Finding>, Error> {
    let seeds = Cluster::parse_url(url, &CredentialSource::default())?;
    let key_space = seeds[0].space.clone();
    let client = Runtime::unique_id();
    let client_info = ClientInfo::this_process(None);
    let context = Context::new(
        runtime.clone(),
        client,
        client_info,
        EventSender::new(|_| {}),
    );

    let cluster = Cluster::new(
        seeds,
        NodeEventInbox::default().client_context(&key_space, &context, |_| false),
    );
    cluster.connect().await?;

    let nodes = cluster.primaries();
    let missing = cluster.missing_slots();
    let id = "cluster.slots";
    let mut findings = vec![if missing == 0 {
        Finding::ok(
            id,
            "every slot has a node",
            format!("{} primaries", nodes.len()),
        )
    } else {
        Finding::danger(id, "slots have no node", format!("{missing} of 16384"))
            .means("locks in these slots are unavailable; with cluster-require-full-coverage, all locks are")
            .costs("--cluster fix gives these slots to another node without their keys, so locks and the data of every application in them are lost")
            .remedy("redis-cli --cluster check HOST:PORT\n# only if their node will not return: redis-cli --cluster fix HOST:PORT")
    }];

    for node in nodes {
        let address = format!("{:?}", node.target.address);
        // The test lock must be in a slot of this node, so try random names until one is. The limit
        // nearly always suffices even if the node has only one of the 16,384 slots.
        let name = std::iter::repeat_with(unique_name)
            .take(200_000)
            .find(|name| {
                cluster
                    .owner(key_space.slot_of(name))
                    .is_ok_and(|owner| Arc::ptr_eq(&owner, &node))
            });
        let Some(name) = name else { continue };

        match check_server(
            Target {
                read_only,
                ..node.target.clone()
            },
            name,
            url,
            runtime,
        )
        .await
        {
            Ok(results) => findings.extend(results.into_iter().map(|finding| Finding {
                title: format!("{address}: {}", finding.title),
                ..finding
            })),
            Err(error) => findings.push(
                Finding::danger(
                    "cluster.node",
                    format!("{address} cannot be used"),
                    error.with_engine(NAME).to_string(),
                )
                .means(
                    "its locks are unavailable until a replica takes over; other locks still work",
                ),
            ),
        }
    }

    cluster.close();
    Ok(findings)
}
