//! Many concurrent calls of `list` or `inspect` do not delay the writes of their client.

use crate::support::databases::Database;
use futures_util::FutureExt;
use futures_util::future::join_all;
use leasehold::Client;
use leasehold_testkit::proxy::Proxy;
use leasehold_testkit::zookeeper::ZookeeperServer;
use std::time::{Duration, Instant};

const LISTINGS: usize = 200;

/// Enough for a dozen batches.
const INSPECTIONS: usize = 3000;

/// The latency in each direction, which keeps the calls concurrent.
const DELAY: Duration = Duration::from_millis(10);

/// A listing that takes longer checks the store this often, with a request of its own.
const PROBE_INTERVAL: Duration = Duration::from_millis(500);
const MAX_PROBE_BYTES: u64 = 1000;

/// A flood of listings sends so little that no write can wait long behind it.
async fn assert_listings_share_reads(proxy: &Proxy, url: &str) {
    let client = Client::connect(url).await.unwrap();
    let lock = client.mutex("held").unwrap().ttl(Duration::from_mins(10));
    let guard = lock.acquire().await.unwrap();
    let bytes_of = async |listings: usize| {
        let before = proxy.throttle().total_bytes();
        for locks in join_all((0..listings).map(|_| client.list())).await {
            assert_eq!(locks.unwrap().len(), 1);
        }
        proxy.throttle().total_bytes() - before
    };
    // The first one also prepares its statement.
    bytes_of(1).await;
    let one = bytes_of(1).await;
    proxy.set_delay(DELAY);

    let started = Instant::now();
    let flood = bytes_of(LISTINGS).await;

    let probes = (started.elapsed().as_millis() / PROBE_INTERVAL.as_millis()) as u64;
    let limit = (one / 2 + probes * MAX_PROBE_BYTES) * LISTINGS as u64;
    assert!(flood < limit, "{url}: {flood}, {one}, {probes}");
    guard.release().await.unwrap();
}

/// A release overtakes the inspections that were queued before it, so many of them see its result.
async fn assert_release_overtakes_inspections(proxy: &Proxy, url: &str) {
    let client = Client::connect(url).await.unwrap();
    let lock = client.mutex("other").unwrap().ttl(Duration::from_mins(10));
    let guard = lock.acquire().await.unwrap();

    // The batches take long enough that a stall of the release's commit does not decide.
    proxy.set_delay(DELAY * 5);
    // No batch ends until all calls have been made.
    proxy.black_hole(true);
    let mut inspections: Vec<_> = (0..INSPECTIONS)
        .map(|_| Box::pin(client.inspect("other")))
        .collect();
    for inspection in &mut inspections {
        assert!(inspection.now_or_never().is_none());
    }
    let mut release = Box::pin(guard.release());
    assert!((&mut release).now_or_never().is_none());
    proxy.black_hole(false);
    let (inspections, released) = tokio::join!(join_all(inspections), release);

    released.unwrap();
    let still_held = inspections
        .into_iter()
        .map(Result::unwrap)
        .filter(|lock| !lock.holders.is_empty())
        .count();
    assert!(still_held < INSPECTIONS * 3 / 4, "{url}: {still_held}");
}

#[tokio::test]
async fn reads_do_not_delay_writes_on_sql_databases() {
    for database in [Database::pooled(), Database::postgres(), Database::mysql()] {
        let (proxy, url) = database.proxy();

        assert_listings_share_reads(&proxy, &url).await;
        assert_release_overtakes_inspections(&proxy, &url).await;
    }
}

#[cfg(feature = "zookeeper")]
#[tokio::test]
async fn listings_share_reads_on_zookeeper() {
    let server = ZookeeperServer::start();
    let proxy = Proxy::for_port(server.port());
    let url = format!("zookeeper://127.0.0.1:{}", proxy.port());

    assert_listings_share_reads(&proxy, &url).await;
}
