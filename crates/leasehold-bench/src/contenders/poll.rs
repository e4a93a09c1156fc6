//! The textbook blocking client: a connection and a thread per task, polling while it waits.

use super::bare::{RELEASE, unique_id};
use super::{Locker, TTL};
use crate::Error;
use redis::{Connection, Script};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// The error of an acquire that was cancelled by the end of the run.
pub const STOPPED_ERROR: &str = "the run is over";

pub struct Poll {
    connection: Connection,
    release: Script,
    key: String,
    id: String,
    delay: Duration,
    stop: Arc<AtomicBool>,
}

/// Opens one connection per task. `stop` cancels waits, because a blocked thread cannot be dropped.
pub fn connect(
    url: &str,
    keys: &[String],
    delay: Duration,
    stop: &Arc<AtomicBool>,
) -> Result<Vec<Poll>, Error> {
    let client = redis::Client::open(url)?;
    let new_handle = |key: &String| {
        let connection = client.get_connection()?;
        let key = key.clone();
        let stop = Arc::clone(stop);
        Ok(Poll {
            connection,
            release: Script::new(RELEASE),
            key,
            id: String::new(),
            delay,
            stop,
        })
    };
    keys.iter().map(new_handle).collect()
}

impl Locker for Poll {
    const IS_BLOCKING: bool = true;

    async fn acquire(&mut self) -> Result<u64, Error> {
        self.id = unique_id();
        let mut set = redis::cmd("SET");
        set.arg(&self.key)
            .arg(&self.id)
            .arg("NX")
            .arg("PX")
            .arg(TTL.as_millis() as u64);
        while !set.query::<bool>(&mut self.connection)? {
            if self.stop.load(Ordering::Relaxed) {
                return Err(STOPPED_ERROR.into());
            }
            std::thread::sleep(self.delay);
        }
        Ok(0)
    }

    async fn release(&mut self) -> Result<(), Error> {
        let deleted: u64 = self
            .release
            .key(&self.key)
            .arg(&self.id)
            .invoke(&mut self.connection)?;
        if deleted == 1 {
            Ok(())
        } else {
            Err("the lock was lost before its release".into())
        }
    }
}
