//! Leasehold, through its public API.

use super::{Locker, TTL};
use crate::Error;
use leasehold::observers::Metrics;
use leasehold::{Client, ClientBuilder, Guard, Mutex};
use metrics_exporter_prometheus::PrometheusBuilder;
use std::sync::Arc;
use std::time::Duration;

/// Returns the lock `name`. With `local_queue`, tasks of one process hand it off in memory.
pub fn mutex(client: &Client, name: &str, local_queue: bool) -> Result<Mutex, Error> {
    Ok(client.mutex(name)?.ttl(TTL).local_queue(local_queue))
}

/// Records lock metrics as an application would: in a Prometheus recorder with periodic upkeep.
pub fn with_metrics(builder: ClientBuilder) -> Result<ClientBuilder, Error> {
    let recorder = PrometheusBuilder::new()
        .set_buckets(&Metrics::BUCKETS)?
        .build_recorder();
    let handle = recorder.handle();
    std::thread::spawn(move || {
        loop {
            std::thread::sleep(Duration::from_secs(1));
            handle.run_upkeep();
        }
    });
    Ok(builder.observer(Arc::new(Metrics::on(Arc::new(recorder)))))
}

pub struct Ours {
    lock: Mutex,
    guard: Option<Guard>,
}

impl Ours {
    pub fn new(lock: Mutex) -> Ours {
        Ours { lock, guard: None }
    }
}

impl Locker for Ours {
    async fn acquire(&mut self) -> Result<u64, Error> {
        let guard = self.lock.acquire().await?;
        let token = guard.token().as_u64();
        self.guard = Some(guard);
        Ok(token)
    }

    async fn release(&mut self) -> Result<(), Error> {
        let guard = self.guard.take().ok_or("the lock is not held")?;
        match guard.release().await? {
            leasehold::Released::Released => Ok(()),
            other => Err(format!("unexpected result of a release: {other:?}").into()),
        }
    }
}
