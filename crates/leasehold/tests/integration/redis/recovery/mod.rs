//! After a restart, a flush or a failover, Redis pauses its grants, and holders restore their locks.

mod closing;
mod neighbours;
mod restoring;

use crate::support::redis::RedisServer;
use crate::support::redis_client::TIMEOUT;
use leasehold::{Client, Guard, Lock, Released};
use leasehold_wire::Space;
use leasehold_wire::recovery::MIN_COUNTER;
use std::time::Duration;
use tokio::time::timeout;

/// No renewal is due during a test, so only the recovery can restore a lock.
const LONG_TTL: Duration = Duration::from_mins(10);

async fn connect(url: &str) -> Client {
    Client::connect(url).await.unwrap()
}

fn job(client: &Client) -> Lock {
    client.mutex("job").unwrap().ttl(LONG_TTL)
}

async fn acquire(lock: Lock) -> Guard {
    let acquired = timeout(TIMEOUT, lock.acquire()).await;
    acquired.expect("the lock is granted").unwrap()
}

/// True if the lock is busy once the server grants locks again.
async fn is_busy(lock: Lock) -> bool {
    let attempts = async {
        loop {
            if let Ok(guard) = lock.try_acquire().await {
                return guard.is_none();
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(TIMEOUT, attempts).await.expect("the pause ends")
}

async fn assert_released(guard: Guard) {
    assert_eq!(guard.release().await.unwrap(), Released::Released);
}

fn space() -> Space {
    Space::new(Space::DEFAULT_PREFIX).unwrap()
}

fn counter(server: &RedisServer) -> u64 {
    server
        .query::<Option<u64>>(&["GET", space().counter()])
        .unwrap_or(0)
}

fn is_open(server: &RedisServer) -> bool {
    (1..MIN_COUNTER).contains(&counter(server))
}

fn flush(server: &RedisServer) {
    server.query::<()>(&["FLUSHDB"]);
}

fn restart(server: &mut RedisServer) {
    server.kill();
    server.restart();
    server.wait_until_loaded();
}
