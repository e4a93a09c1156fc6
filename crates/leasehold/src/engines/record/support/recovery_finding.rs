//! The finding of `leasehold doctor` about the recoveries of a SQL database.

use crate::finding::Finding;

/// `obstacle` is why no client can detect a failover of this server, if there is a reason.
pub(crate) fn check_recovery(id: &'static str, is_wanted: bool, obstacle: Option<&str>) -> Finding {
    let unprotected = |observed| {
        Finding::note(id, "holders do not restore their locks", observed).means(
            "If a failover or a crash loses commits, two processes can hold the same lock, until the first one renews its lease.",
        )
    };

    match obstacle {
        Some(obstacle) => unprotected(obstacle),
        None if !is_wanted => {
            unprotected("the URL has recovery=off").remedy("# remove recovery=off from the URL")
        }
        None => Finding::ok(
            id,
            "holders restore their locks after a failover",
            "the server reports its identity",
        ),
    }
}
