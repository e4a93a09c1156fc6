//! The lower bound for a hand-off: a list with one token, which waiters pop and holders push back.
//!
//! It is not a lock, because the list has no owner. If the holder dies, every waiter blocks
//! forever, and a second release adds a second token. Each blocking pop also occupies a connection.

use super::Locker;
use crate::Error;
use redis::AsyncConnectionConfig;
use redis::aio::MultiplexedConnection;

pub struct Blpop {
    connection: MultiplexedConnection,
    key: String,
}

/// Opens one connection per task, because a waiting `BLPOP` blocks its connection.
pub async fn connect(url: &str, keys: &[String]) -> Result<Vec<Blpop>, Error> {
    let client = redis::Client::open(url)?;
    let no_timeout = AsyncConnectionConfig::new().set_response_timeout(None);
    let mut handles = Vec::new();
    for key in keys {
        let connection = client
            .get_multiplexed_async_connection_with_config(&no_timeout)
            .await?;
        handles.push(Blpop {
            connection,
            key: key.clone(),
        });
    }
    Ok(handles)
}

impl Locker for Blpop {
    async fn acquire(&mut self) -> Result<u64, Error> {
        let _: (String, String) = redis::cmd("BLPOP")
            .arg(&self.key)
            .arg(0)
            .query_async(&mut self.connection)
            .await?;
        Ok(0)
    }

    async fn release(&mut self) -> Result<(), Error> {
        let _: u64 = redis::cmd("RPUSH")
            .arg(&self.key)
            .arg("token")
            .query_async(&mut self.connection)
            .await?;
        Ok(())
    }
}
