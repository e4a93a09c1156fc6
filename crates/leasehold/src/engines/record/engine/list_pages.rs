//! Reads the pages of a client's listings, only a few at a time.
//!
//! Most stores execute the requests of a connection in order, so a renewal would wait for every page
//! that was requested before it. Listings therefore take turns, and those that wait for the same
//! page share one read. A read is shared only until it starts, so no listing gets an older page
//! than it would have read itself.

use crate::engine::Inspection;
use crate::error::Error;
use crate::runtime::Unpoisoned;
use std::sync::{Arc, Mutex, Weak};
use tokio::sync::{OnceCell, Semaphore};

/// If a store overlaps its requests, single reads would make staggered listings wait for each
/// other's round trips. This many pages keep a distant server busy, and delay a renewal little.
const MAX_OVERLAPPING_READS: u32 = 16;

/// The locks in use on one page.
#[derive(Clone, Debug, Default)]
pub(super) struct ListedPage {
    pub(super) locks: Vec<Inspection>,
    /// The name after which the next page starts. `None` at the end of the store.
    pub(super) next: Option<String>,
}

/// The page reads of one client.
pub(super) struct PageReads {
    /// Held during a read, and granted in arrival order.
    turns: Semaphore,
    waiting: Mutex<Vec<Weak<SharedRead>>>,
}

impl Default for PageReads {
    fn default() -> PageReads {
        PageReads {
            turns: Semaphore::new(MAX_OVERLAPPING_READS as usize),
            waiting: Mutex::default(),
        }
    }
}

struct SharedRead {
    after: String,
    result: OnceCell<Result<ListedPage, Error>>,
}

impl PageReads {
    /// Returns the page that starts after this name, from `read` or from another caller's read.
    /// Unless reads `may_overlap`, only one runs at a time.
    ///
    /// # Cancel safety
    /// If the caller that reads gives up, another one takes over.
    pub(super) async fn share(
        &self,
        after: &str,
        may_overlap: bool,
        read: impl Future<Output = Result<ListedPage, Error>>,
    ) -> Result<ListedPage, Error> {
        let shared = self.join(after);
        let permits = if may_overlap {
            1
        } else {
            MAX_OVERLAPPING_READS
        };
        let read_in_turn = || async {
            let _turn = self.turns.acquire_many(permits).await;
            let started = Arc::downgrade(&shared);
            self.waiting.locked().retain(|read| !read.ptr_eq(&started));
            read.await
        };

        shared.result.get_or_init(read_in_turn).await.clone()
    }

    fn join(&self, after: &str) -> Arc<SharedRead> {
        let mut waiting = self.waiting.locked();
        waiting.retain(|read| read.strong_count() > 0);

        let mut reads = waiting.iter().filter_map(Weak::upgrade);
        if let Some(read) = reads.find(|read| read.after == after) {
            return read;
        }

        let read = Arc::new(SharedRead {
            after: after.to_owned(),
            result: OnceCell::new(),
        });
        waiting.push(Arc::downgrade(&read));
        read
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::future::join_all;
    use std::time::Duration;
    use tokio::time::{Instant, sleep, timeout};

    const READ_TIME: Duration = Duration::from_secs(10);

    /// Requests a page at this second. Returns its name, and the second at which it was read.
    async fn request(reads: &PageReads, after: &str, second: u64) -> String {
        let origin = Instant::now();
        sleep(Duration::from_secs(second)).await;

        let read = async {
            let next = Some(format!("{after}{}", origin.elapsed().as_secs()));
            sleep(READ_TIME).await;
            Ok(ListedPage {
                next,
                ..ListedPage::default()
            })
        };
        reads.share(after, false, read).await.unwrap().next.unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn listings_share_only_a_read_that_has_not_started() {
        let reads = PageReads::default();
        let requests = [("a", 0), ("a", 1), ("b", 2), ("a", 3), ("a", 11)];

        let pages = join_all(requests.map(|(after, second)| request(&reads, after, second))).await;

        assert_eq!(pages, ["a0", "a10", "b20", "a10", "a30"]);
    }

    #[tokio::test(start_paused = true)]
    async fn staggered_listings_overlap_if_the_store_can() {
        let reads = PageReads::default();
        let started = Instant::now();
        let read = async || {
            sleep(READ_TIME).await;
            Ok(ListedPage::default())
        };

        join_all(["a", "b", "c"].map(|after| reads.share(after, true, read()))).await;

        assert_eq!(started.elapsed(), READ_TIME);
    }

    #[tokio::test(start_paused = true)]
    async fn another_listing_takes_over_a_cancelled_read() {
        let reads = PageReads::default();

        let (_, cancelled, page) = tokio::join!(
            request(&reads, "a", 0),
            timeout(Duration::from_secs(15), request(&reads, "a", 1)),
            request(&reads, "a", 2),
        );

        assert!(cancelled.is_err());
        assert_eq!(page, "a15");
    }
}
