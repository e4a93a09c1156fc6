//! The checks of a store with a fallback.
//!
//! A fallback is a database that serves locks while the *first store*, Redis, is down. Each switch
//! between the two increments the *epoch*, which starts at 1 and is a part of every token. A token
//! has only 10 bits for it, so the number of switches is limited.

use super::lifecycle::test_ttl;
use super::{clean_up, connect, unique_name};
use crate::client::Client;
use crate::error::Error;
use crate::finding::Finding;
use crate::url::Url;
use std::collections::BTreeSet;

/// After this many switches between the stores, locks stay in the database. The epoch is then 1022,
/// and the one epoch that is left would not allow a switch to Redis and back.
const MAX_SWITCHES: u16 = 1021;

/// Returns the only finding about a first store that cannot be reached.
pub(super) fn first_store_unreachable(error: &Error) -> Finding {
    let detail = format!("{error:?}");
    Finding::warning(
        "fallback.first",
        "the first store cannot be reached from here",
        detail,
    )
    .means("Locks are in the database, once no other process uses the first store.")
}

/// Checks that a lock can be acquired, and that every client uses the fallback.
///
/// # Errors
/// The database cannot be reached, or the other clients name another first store.
pub(super) async fn run_checks(url: &Url, database: &Url) -> Result<Vec<Finding>, Error> {
    let builder = Client::builder()
        .label("doctor".to_owned())
        .fallback(database);
    let client = builder.connect_to(url).await?;

    let name = unique_name();
    let acquire_and_release = async {
        let Some(guard) = client
            .mutex(&name)?
            .ttl(test_ttl(url))
            .try_acquire()
            .await?
        else {
            return Ok(None);
        };
        let epoch = guard.token().epoch();
        guard.release().await?;
        Ok::<_, Error>(Some(epoch))
    };

    let mut findings = vec![match acquire_and_release.await {
        Ok(Some(epoch)) => check_switches(epoch),
        Ok(None) => Finding::note(
            "fallback.lock",
            "the fallback was not tried",
            "another process holds the lock of this check",
        ),
        Err(error) => Finding::warning(
            "fallback.lock",
            "this host cannot get a lock",
            error.to_string(),
        ),
    }];

    findings.extend(check_clients(&client, url).await);
    let _ = clean_up(client, &name).await;
    Ok(findings)
}

fn check_switches(epoch: u16) -> Finding {
    let used = epoch.saturating_sub(1).min(MAX_SWITCHES);
    let id = "fallback.changes";
    let detail = format!("{used} of {MAX_SWITCHES} changes of store are used");

    if epoch < MAX_SWITCHES - 100 {
        return Finding::ok(id, "locks can change the store", detail);
    }
    if used == MAX_SWITCHES {
        return Finding::warning(id, "locks stay in the database permanently", detail)
            .means("They work as before, but without the speed of Redis.")
            .remedy("remove the fallback, and use the database alone");
    }

    Finding::warning(id, "locks will soon stay in the database", detail)
        .means("Each change raises the tokens, which are close to their limit.")
        .remedy("remove the fallback, and use the database alone")
}

/// Finds lock names that are in use both by clients with the fallback and by clients without it.
async fn check_clients(client: &Client, url: &Url) -> Option<Finding> {
    let direct = connect(url).await.ok()?;
    let with_fallback = client.list().await.ok()?;
    let without = direct.list().await.ok()?;
    direct.shutdown().await;

    let names: BTreeSet<&str> = with_fallback
        .iter()
        .map(|lock| lock.resource.as_str())
        .collect();
    let shared: Vec<&str> = without
        .iter()
        .map(|lock| lock.resource.as_str())
        .filter(|name| names.contains(name))
        .collect();

    if shared.is_empty() {
        return Some(Finding::ok(
            "fallback.clients",
            "all clients have the fallback",
            "no lock is used without it",
        ));
    }

    Some(
        Finding::danger(
            "fallback.clients",
            "some clients do not use the fallback",
            shared.join(", "),
        )
        .means("They do not exclude the clients that have it.")
        .remedy("set LEASEHOLD_FALLBACK, or ClientBuilder::fallback, in all clients"),
    )
}
