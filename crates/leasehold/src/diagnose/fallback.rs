//! The checks of a store with a fallback.

use super::{connect, finish, unique_name};
use crate::client::Client;
use crate::error::Error;
use crate::finding::Finding;
use std::collections::BTreeSet;

/// After this many switches between the stores, locks stay in the database.
const MOST_CHANGES: u16 = 1021;

/// Returns the only finding about a first store that cannot be reached.
pub(super) fn first_is_down(error: &Error) -> Finding {
    let seen = format!("{error:?}");
    Finding::warning("fallback.first", "the first store cannot be reached from here", seen)
        .means("Locks are in the database, once no other process uses the first store.")
}

/// Checks that a lock can be acquired, and that every client uses the fallback.
///
/// # Errors
/// The database cannot be reached, or the other clients name another first store.
pub(super) async fn checks(url: &str, database: &str) -> Result<Vec<Finding>, Error> {
    let builder = Client::builder().label("doctor".to_owned()).fallback(database);
    let client = builder.connect(url).await?;
    let name = unique_name();
    let acquire_and_release = async {
        let Some(guard) = client.mutex(&name)?.try_acquire().await? else { return Ok(None) };
        let epoch = guard.token().epoch();
        guard.release().await?;
        Ok::<_, Error>(Some(epoch))
    };
    let mut checks = vec![match acquire_and_release.await {
        Ok(Some(epoch)) => changes(epoch),
        Ok(None) => Finding::note(
            "fallback.lock",
            "the fallback was not tried",
            "another process holds the lock of this check",
        ),
        Err(error) => {
            Finding::warning("fallback.lock", "this host cannot get a lock", error.to_string())
        }
    }];
    checks.extend(strangers(&client, url).await);
    let _ = finish(client, &name).await;
    Ok(checks)
}

fn changes(epoch: u16) -> Finding {
    let used = epoch.saturating_sub(1).min(MOST_CHANGES);
    let (id, seen) =
        ("fallback.changes", format!("{used} of {MOST_CHANGES} changes of store are used"));
    if epoch < MOST_CHANGES - 100 {
        return Finding::ok(id, "locks can change the store", seen);
    }
    if used == MOST_CHANGES {
        return Finding::warning(id, "locks stay in the database permanently", seen)
            .means("They work as before, but without the speed of Redis.")
            .remedy("remove the fallback, and use the database alone");
    }
    Finding::warning(id, "locks will soon stay in the database", seen)
        .means("Each change raises the tokens, which are close to their limit.")
        .remedy("remove the fallback, and use the database alone")
}

/// Finds lock names that are in use both by clients with the fallback and by clients without it.
async fn strangers(client: &Client, url: &str) -> Option<Finding> {
    let plain = connect(url).await.ok()?;
    let (ours, theirs) = (client.list().await.ok()?, plain.list().await.ok()?);
    plain.shutdown().await;
    let ours: BTreeSet<&str> = ours.iter().map(|lock| lock.resource.as_str()).collect();
    let both: Vec<&str> = theirs
        .iter()
        .map(|lock| lock.resource.as_str())
        .filter(|name| ours.contains(name))
        .collect();
    if both.is_empty() {
        return Some(Finding::ok(
            "fallback.clients",
            "all clients have the fallback",
            "no lock is used without it",
        ));
    }
    Some(
        Finding::danger(
            "fallback.clients",
            "some clients do without the fallback",
            both.join(", "),
        )
        .means("They do not exclude the clients that have it.")
        .remedy("set LEASEHOLD_FALLBACK, or ClientBuilder::fallback, in all clients"),
    )
}
