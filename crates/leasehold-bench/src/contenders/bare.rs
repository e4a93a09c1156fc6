//! The textbook lock on the `redis` crate: `SET NX PX` and compare-and-delete, on one connection.

use super::{Locker, TTL};
use crate::Error;
use redis::aio::MultiplexedConnection;
use redis::{AsyncConnectionConfig, Script};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

/// Deletes the lock if it still has our id.
const RELEASE: &str = include_str!("../lua/compare_and_delete.lua");

/// The shortest interval that Tokio's timer allows.
pub const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Returns an id of 32 characters, the length of Leasehold's claim ids.
pub fn unique_id() -> String {
    static PID: LazyLock<u32> = LazyLock::new(std::process::id);
    static NEXT: AtomicU64 = AtomicU64::new(0);
    format!("{:016x}{:016x}", *PID, NEXT.fetch_add(1, Ordering::Relaxed))
}

pub struct Bare {
    connection: MultiplexedConnection,
    release: Arc<Script>,
    key: String,
    id: String,
    poll_interval: Duration,
}

/// Opens one connection for all tasks of the process.
pub async fn connect(
    url: &str,
    keys: &[String],
    poll_interval: Duration,
) -> Result<Vec<Bare>, Error> {
    let config = AsyncConnectionConfig::new().set_response_timeout(None);
    let connection = redis::Client::open(url)?
        .get_multiplexed_async_connection_with_config(&config)
        .await?;
    let release = Arc::new(Script::new(RELEASE));
    let new_handle = |key: &String| Bare {
        connection: connection.clone(),
        release: Arc::clone(&release),
        key: key.clone(),
        id: String::new(),
        poll_interval,
    };
    Ok(keys.iter().map(new_handle).collect())
}

impl Locker for Bare {
    async fn acquire(&mut self) -> Result<u64, Error> {
        self.id = unique_id();
        let mut set = redis::cmd("SET");
        set.arg(&self.key)
            .arg(&self.id)
            .arg("NX")
            .arg("PX")
            .arg(TTL.as_millis() as u64);
        while !set.query_async::<bool>(&mut self.connection).await? {
            tokio::time::sleep(self.poll_interval).await;
        }
        Ok(0)
    }

    async fn release(&mut self) -> Result<(), Error> {
        let deleted: u64 = self
            .release
            .key(&self.key)
            .arg(&self.id)
            .invoke_async(&mut self.connection)
            .await?;
        if deleted == 1 {
            Ok(())
        } else {
            Err("the lock was lost before its release".into())
        }
    }
}
