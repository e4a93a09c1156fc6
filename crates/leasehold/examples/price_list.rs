//! A read-write lock that keeps readers of a price list from seeing a partial update.
//! Run it with `cargo run -p leasehold --example price_list [URL]`.

use leasehold::{Client, Error};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::SeqCst};
use std::time::Duration;
use tokio::{task::JoinSet, time::sleep};

const READERS: usize = 12;

/// The prices with and without tax, which must always change together.
#[derive(Default)]
struct Prices(AtomicU32, AtomicU32);

impl Prices {
    async fn raise(&self) {
        self.0.fetch_add(1, SeqCst);
        sleep(Duration::from_millis(5)).await;
        self.1.fetch_add(1, SeqCst);
    }

    async fn are_consistent(&self) -> bool {
        let with_tax = self.0.load(SeqCst);
        sleep(Duration::from_millis(5)).await;
        with_tax == self.1.load(SeqCst)
    }
}

/// Three writers raise the prices while others read. Returns the number of inconsistent reads.
pub(crate) async fn run(url: &str) -> Result<usize, Error> {
    let lock = Client::connect(url).await?.rw_lock("prices")?;
    let prices = Arc::new(Prices::default());
    let mut tasks = JoinSet::new();
    for number in 0..READERS + 3 {
        let lock = lock.clone();
        let prices = Arc::clone(&prices);
        tasks.spawn(async move {
            if number % 5 > 0 {
                let _reader = lock.read().acquire().await?; // shared with other readers
                return Ok(prices.are_consistent().await);
            }
            let writer = lock.write().acquire().await?; // exclusive
            prices.raise().await;
            writer.downgrade().await?; // admits readers, but no other writer
            Ok::<_, Error>(prices.are_consistent().await)
        });
    }
    let results = tasks
        .join_all()
        .await
        .into_iter()
        .collect::<Result<Vec<_>, _>>()?;
    Ok(results.into_iter().filter(|consistent| !consistent).count())
}

#[tokio::main]
async fn main() -> Result<(), Error> {
    let url = std::env::args().nth(1).unwrap_or_else(|| "memory:".into());
    println!(
        "{} of {} reads were inconsistent",
        run(&url).await?,
        READERS + 3
    );
    Ok(())
}
