//! The lower bound for a fair hand-off: a list as the queue, and a push message to the next waiter.

use super::bare::unique_id;
use super::{Locker, TTL};
use crate::Error;
use redis::aio::MultiplexedConnection;
use redis::{AsyncConnectionConfig, PushInfo, PushKind, Script, Value};
use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};
use tokio::sync::oneshot;

/// The waiting tasks of this process, by claim id.
#[derive(Default)]
struct Waiters(Mutex<HashMap<String, oneshot::Sender<()>>>);

impl Waiters {
    fn register(&self, id: &str) -> oneshot::Receiver<()> {
        let (sender, receiver) = oneshot::channel();
        self.0
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .insert(id.to_owned(), sender);
        receiver
    }

    fn remove(&self, id: &str) -> Option<oneshot::Sender<()>> {
        self.0
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .remove(id)
    }

    fn on_push(&self, push: &PushInfo) -> Result<(), ()> {
        if let (PushKind::Message, Some(Value::BulkString(id))) = (&push.kind, push.data.get(1))
            && let Some(sender) = std::str::from_utf8(id).ok().and_then(|id| self.remove(id))
        {
            // The waiting task may have been dropped at the end of the run.
            let _ = sender.send(());
        }
        Ok(())
    }
}

struct Shared {
    waiters: Arc<Waiters>,
    acquire: Script,
    release: Script,
}

pub struct Fifo {
    connection: MultiplexedConnection,
    shared: Arc<Shared>,
    key: String,
    queue: String,
    id: String,
}

/// Opens one connection for all tasks of the process, which also receives the push messages.
pub async fn connect(url: &str, keys: &[String]) -> Result<Vec<Fifo>, Error> {
    let waiters = Arc::new(Waiters::default());
    let listener = Arc::clone(&waiters);
    let config = AsyncConnectionConfig::new()
        .set_response_timeout(None)
        .set_push_sender(move |push: PushInfo| listener.on_push(&push));
    let client = redis::Client::open(format!("{url}/?protocol=resp3"))?;
    let mut connection = client
        .get_multiplexed_async_connection_with_config(&config)
        .await?;
    // The first 16 characters of an ID name its process. A release publishes on that channel.
    connection.subscribe(&unique_id()[..16]).await?;
    let shared = Arc::new(Shared {
        waiters,
        acquire: Script::new(include_str!("../lua/fifo_acquire.lua")),
        release: Script::new(include_str!("../lua/fifo_release.lua")),
    });
    let new_handle = |key: &String| {
        let connection = connection.clone();
        let shared = Arc::clone(&shared);
        Fifo {
            connection,
            shared,
            key: key.clone(),
            queue: format!("{key}:queue"),
            id: String::new(),
        }
    };
    Ok(keys.iter().map(new_handle).collect())
}

impl Locker for Fifo {
    async fn acquire(&mut self) -> Result<u64, Error> {
        self.id = unique_id();
        // Register first: the push message may arrive before the reply.
        let grant = self.shared.waiters.register(&self.id);
        let mut call = self.shared.acquire.key(&self.key);
        call.key(&self.queue)
            .arg(&self.id)
            .arg(TTL.as_millis() as u64);
        if call.invoke_async::<u64>(&mut self.connection).await? == 1 {
            self.shared.waiters.remove(&self.id);
        } else {
            grant.await?;
        }
        Ok(0)
    }

    async fn release(&mut self) -> Result<(), Error> {
        let mut call = self.shared.release.key(&self.key);
        call.key(&self.queue)
            .arg(&self.id)
            .arg(TTL.as_millis() as u64);
        let released: u64 = call.invoke_async(&mut self.connection).await?;
        if released == 1 {
            Ok(())
        } else {
            Err("the lock was lost before its release".into())
        }
    }
}
