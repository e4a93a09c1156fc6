//! The requests of one client for a shared lock do not wait for each other's replies.

use crate::support::redis::RedisServer;
use crate::support::scenarios::until;
use futures_util::future::join_all;
use leasehold::{Client, Guard};
use leasehold_testkit::proxy::Proxy;
use std::time::Duration;
use tokio::time::{sleep, timeout};

const TTL: Duration = Duration::from_mins(10);
const DELAY: Duration = Duration::from_millis(5);

async fn take_permit(client: &Client) -> Guard {
    let semaphore = client.semaphore("a", 100).unwrap().ttl(TTL);
    semaphore.acquire().await.unwrap()
}

async fn count_holders(client: &Client) -> usize {
    client.inspect("a").await.unwrap().holders.len()
}

#[tokio::test]
async fn claim_is_sent_while_another_awaits_its_reply() {
    let server = RedisServer::start();
    let proxy = Proxy::for_port(server.port());
    proxy.set_delay(DELAY);
    let near = Client::connect(&server.url()).await.unwrap();
    let far = Client::connect(&proxy.url()).await.unwrap();
    let _guards = [take_permit(&near).await, take_permit(&far).await];

    // If a stall lets the first claim time out, the second one follows it in any case.
    proxy.lose_replies(true);
    let second_claim = async {
        until("the first claim", async || count_holders(&near).await == 3).await;
        take_permit(&far).await
    };
    let arrival = until("the second claim", async || count_holders(&near).await == 4);

    tokio::select! {
        _ = take_permit(&far) => panic!("its reply was lost"),
        _ = second_claim => panic!("its reply was lost"),
        () = arrival => {}
    }
}

#[tokio::test]
async fn cancelled_claims_in_flight_leave_no_permit_behind() {
    let server = RedisServer::start();
    let proxy = Proxy::for_port(server.port());
    proxy.set_delay(DELAY);
    let near = Client::connect(&server.url()).await.unwrap();
    let far = Client::connect(&proxy.url()).await.unwrap();
    let _guard = take_permit(&near).await;

    // Each resize pauses the edits, so that the store rejects some of those in flight.
    let resizes = async {
        for permits in (100..120).rev() {
            near.resize("a", permits).await.unwrap();
            sleep(DELAY * 3).await;
        }
    };
    let cancel_claims = async |caller: u32| {
        for _ in 0..20 {
            sleep(DELAY * caller / 2).await;
            drop(timeout(DELAY * caller / 3, take_permit(&far)).await);
        }
    };
    tokio::join!(resizes, join_all((1..=8).map(cancel_claims)));

    until("the releases", async || count_holders(&near).await == 1).await;
}
