//! Elects a leader among several servers, and follows each change of leader.
//! Run it with `cargo run -p leasehold --example leader [URL]`.

use leasehold::{Client, Error, Guard};
use std::collections::HashMap;
use std::time::Duration;
use tokio::time::sleep;

/// A server that campaigns until it is stopped. Its label gives clients its address.
async fn serve(url: String, address: String) -> Result<(), Error> {
    let client = Client::builder().label(address).connect(&url).await?;
    client.election("scheduler")?.run(schedule).await
}

/// The leader's work, which is cancelled if leadership is lost.
async fn schedule(guard: Guard) {
    // Check the lease before each step that two leaders must not run concurrently.
    while guard.check(Duration::from_secs(1)).is_ok() {
        sleep(Duration::from_millis(20)).await;
    }
}

/// Watches the election, and stops each leader in turn. Returns their addresses.
pub(crate) async fn run(url: &str) -> Result<Vec<String>, Error> {
    let mut servers = HashMap::new();
    for number in 1..=3 {
        let address = format!("http://10.0.0.{number}");
        servers.insert(
            address.clone(),
            tokio::spawn(serve(url.to_owned(), address)),
        );
    }
    let mut leaders = Client::connect(url).await?.election("scheduler")?.changes();
    let mut found = Vec::new();
    while !servers.is_empty() {
        let leader = leaders.next().await?; // `None` while no server leads
        let Some(address) = leader.and_then(|leader| leader.client_info()?.label.clone()) else {
            continue;
        };
        if let Some(server) = servers.remove(&address) {
            server.abort();
            found.push(address);
        }
    }
    Ok(found)
}

#[tokio::main]
async fn main() -> Result<(), Error> {
    let url = std::env::args()
        .nth(1)
        .unwrap_or_else(|| "memory:leader".into());
    println!("the leaders were {:?}", run(&url).await?);
    Ok(())
}
