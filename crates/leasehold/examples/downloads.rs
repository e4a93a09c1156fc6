//! Limits downloads to three at a time, across all processes.
//! Run it with `cargo run -p leasehold --example downloads [URL]`.

use leasehold::{Client, Error};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::SeqCst};
use std::time::Duration;
use tokio::{task::JoinSet, time::sleep};

const MAX_CONCURRENT: u32 = 3;
const FILES: u32 = 12;

/// A file server that counts its concurrent downloads.
#[derive(Default)]
struct Server {
    active: AtomicU32,
    peak: AtomicU32,
}

impl Server {
    async fn send_file(&self) {
        self.peak
            .fetch_max(self.active.fetch_add(1, SeqCst) + 1, SeqCst);
        sleep(Duration::from_millis(20)).await;
        self.active.fetch_sub(1, SeqCst);
    }
}

/// Downloads each file with its own client. Returns the number of files and the peak concurrency.
pub(crate) async fn run(url: &str) -> Result<(usize, u32), Error> {
    let server = Arc::new(Server::default());
    let mut files = JoinSet::new();
    for _ in 0..FILES {
        let client = Client::connect(url).await?;
        let server = Arc::clone(&server);
        files.spawn(async move {
            let permit = client
                .semaphore("downloads", MAX_CONCURRENT)?
                .acquire()
                .await?;
            permit.run(server.send_file()).await?; // cancelled if the permit is lost
            permit.release().await
        });
    }
    let sent = files
        .join_all()
        .await
        .into_iter()
        .collect::<Result<Vec<_>, _>>()?;
    Ok((sent.len(), server.peak.load(SeqCst)))
}

#[tokio::main]
async fn main() -> Result<(), Error> {
    let url = std::env::args()
        .nth(1)
        .unwrap_or_else(|| "memory:downloads".into());
    let (sent, peak) = run(&url).await?;
    println!("{sent} files were sent, at most {peak} at a time");
    Ok(())
}
