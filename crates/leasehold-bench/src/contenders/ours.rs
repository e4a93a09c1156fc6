//! Leasehold, through its public API.

use super::{Seat, TTL};
use crate::Fault;
use leasehold::observers::Metrics;
use leasehold::{Client, ClientBuilder, Guard, Mutex};
use metrics_exporter_prometheus::PrometheusBuilder;
use std::sync::Arc;
use std::time::Duration;

/// Returns the lock `name`. With `local_queue`, tasks of one process hand it off in memory.
pub fn ours(client: &Client, name: &str, shared: bool) -> Result<Mutex, Fault> {
    Ok(client.mutex(name)?.ttl(TTL).local_queue(shared))
}

/// Records lock metrics as an application would: in a Prometheus recorder with periodic upkeep.
pub fn observed(builder: ClientBuilder) -> Result<ClientBuilder, Fault> {
    let recorder = PrometheusBuilder::new().set_buckets(&Metrics::BUCKETS)?.build_recorder();
    let upkeep = recorder.handle();
    std::thread::spawn(move || {
        loop {
            std::thread::sleep(Duration::from_secs(1));
            upkeep.run_upkeep();
        }
    });
    Ok(builder.observer(Arc::new(Metrics::on(Arc::new(recorder)))))
}

pub struct Ours {
    lock: Mutex,
    held: Option<Guard>,
}

impl Ours {
    pub fn new(lock: Mutex) -> Ours {
        Ours { lock, held: None }
    }
}

impl Seat for Ours {
    async fn acquire(&mut self) -> Result<u64, Fault> {
        let guard = self.lock.acquire().await?;
        let token = guard.token().as_u64();
        self.held = Some(guard);
        Ok(token)
    }

    async fn release(&mut self) -> Result<(), Fault> {
        let guard = self.held.take().ok_or("the lock is not held")?;
        match guard.release().await? {
            leasehold::Released::Released => Ok(()),
            other => Err(format!("unexpected result of a release: {other:?}").into()),
        }
    }
}
