//! Lists the locks in use, and distinguishes a long listing from an outage.
//!
//! A listing may have to pass many free records, so its duration says nothing about the store's
//! health. While it runs, small reads check that the store still responds.

use super::list_pages::ListedPage;
use super::locks::Locks;
use crate::engine::{ClaimInfo, Inspection};
use crate::engines::record::store::PageRequest;
use crate::error::Error;
use crate::runtime::Runtime;
use futures_util::future::{Either, select};
use leasehold_core::{Instant, RequestError, ResourceName};
use std::convert::Infallible;
use std::pin::pin;
use std::time::Duration;

/// Shorter than the client's own timeout, whose error would blame the store.
const LIST_TIMEOUT: Duration = Duration::from_secs(55);

const MAX_PAGE_SIZE: usize = 1024;

/// A database scans this many rows in some tens of milliseconds, which a renewal can wait.
const MAX_SCANNED: usize = 32_768;

/// The name that is read to check the store. No data is written.
const PROBE_NAME: &str = "leasehold:list";

const PROBE_INTERVAL: Duration = Duration::from_millis(500);

/// Returns the locks that have a holder or a waiter, sorted by name. The store must first respond
/// by `deadline`, and gets as much time for each later response.
pub(super) async fn list_locks(locks: &Locks, deadline: Instant) -> Result<Vec<Inspection>, Error> {
    let listing = pin!(read_pages(locks));
    let outage = pin!(probe_until_failure(locks, deadline));

    match Runtime::timeout(LIST_TIMEOUT, select(listing, outage)).await {
        Some(Either::Left((listed, _))) => listed,
        Some(Either::Right((Err(error), _))) => Err(error),
        None => Err(Error::unavailable(format!(
            "the store responds, but has too many records to list in {LIST_TIMEOUT:?}, including those of free locks"
        ))),
    }
}

async fn read_pages(locks: &Locks) -> Result<Vec<Inspection>, Error> {
    let mut inspections = Vec::new();
    let mut next = Some(String::new());
    while let Some(after) = next {
        let read = read_page(locks, &after);
        let may_overlap = locks.store.overlaps_requests();
        let page = locks.page_reads.share(&after, may_overlap, read).await?;
        inspections.extend(page.locks);
        next = page.next;
    }

    inspections.sort_by(|one, other| one.resource.cmp(&other.resource));
    Ok(inspections)
}

async fn read_page(locks: &Locks, after: &str) -> Result<ListedPage, Error> {
    let request = PageRequest {
        after,
        min_free_age: Duration::MAX,
        max_records: MAX_PAGE_SIZE,
        max_scanned: MAX_SCANNED,
    };
    let page = locks.store.list(request).await?;

    let mut inspections = Vec::new();
    for (name, stored) in page
        .records
        .iter()
        .filter(|(_, stored)| !stored.text.is_empty())
    {
        // No Leasehold client writes an invalid name.
        let Ok(name) = ResourceName::stored(name) else {
            continue;
        };
        let lock = locks.inspect(name.clone(), stored);
        inspections.push(lock.unwrap_or_else(|error| unreadable_lock(name, &error)));
    }

    inspections.retain(|lock| !lock.holders.is_empty() || !lock.waiters.is_empty());
    Ok(ListedPage {
        locks: inspections,
        next: page.next,
    })
}

/// How `list` shows a record that this version cannot read.
fn unreadable_lock(name: ResourceName, error: &Error) -> Inspection {
    let holder = ClaimInfo {
        foreign: Some(error.to_string()),
        ..ClaimInfo::default()
    };
    Inspection {
        holders: vec![holder],
        ..Inspection::free(name)
    }
}

async fn probe_until_failure(locks: &Locks, deadline: Instant) -> Result<Infallible, Error> {
    let name = ResourceName::new(PROBE_NAME)?;
    let timeout = deadline.since(locks.runtime.now());

    loop {
        let probe = async {
            locks.runtime.sleep(PROBE_INTERVAL).await;
            locks.store.inspect(&name).await
        };
        let response = Runtime::timeout(timeout, probe).await;
        response.unwrap_or_else(|| Err(Error::unanswered()))?;
    }
}
