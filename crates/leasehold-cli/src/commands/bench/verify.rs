//! `leasehold bench --verify`: a stock is sold under the lock while holders are killed and paused.

use super::children::BuyerProcesses;
use super::messages::BuyerSetup;
use super::progress::bar;
use super::protocols::{BenchLock, Connection};
use super::report::{SaleMode, SaleReport, VerifyReport};
use super::sale::{Sale, SaleEnd};
use super::{fresh_name, interrupted};
use crate::args::{Bench, Protocol};
use crate::os;
use crate::os::signals::Signals;
use crate::output::fault::{Fault, refused};
use crate::output::view::millis;
use crate::store::Store;
use crate::store::client::disconnect;
use leasehold::url::Scheme;
use leasehold::{Client, HoldPolicy, Instant, Mutex};
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The default TTL. It is short, since buyers wait that long for a killed holder's lock.
const TTL: Duration = Duration::from_secs(1);

/// Runs the sale. With Leasehold, runs it once more without the token check.
pub async fn verify(args: &Bench, store: &Store, signals: &Signals) -> Result<VerifyReport, Fault> {
    let ttl = args.ttl.unwrap_or(TTL);
    check(args, store, ttl)?;
    let protocol = args.sale.protocol;
    let is_ours = protocol == Protocol::Leasehold;
    let mut runs = vec![
        SaleRun { args, store, signals, ttl, mode: SaleMode { protocol, token_check: is_ours } }
            .run()
            .await?,
    ];
    if is_ours {
        runs.push(
            SaleRun { args, store, signals, ttl, mode: SaleMode { protocol, token_check: false } }
                .run()
                .await?,
        );
    }
    Ok(VerifyReport {
        store: format!("{store:?}"),
        processes: args.sale.processes,
        buyers: args.sale.buyers,
        stock: args.sale.stock,
        ttl_ms: millis(ttl),
        // The second run, without the token check, is for comparison only. It promises nothing.
        ok: runs[0].ok,
        runs,
    })
}

fn check(args: &Bench, store: &Store, ttl: Duration) -> Result<(), Fault> {
    HoldPolicy::with_ttl(ttl).check().map_err(|error| Fault::usage(format!("--ttl: {error}")))?;
    if store.scheme() == Some(Scheme::Memory) {
        return Err(Fault::usage(
            "--verify needs a store that processes can share, and memory: lives in one process",
        ));
    }
    let (sale, faults) = (&args.sale, args.sale.kill.saturating_add(args.sale.pause));
    if faults >= sale.processes {
        let message = format!(
            "--kill {} and --pause {} need at least {} --processes, so that one is left to sell",
            sale.kill,
            sale.pause,
            faults.saturating_add(1)
        );
        return Err(Fault::usage(message));
    }
    Ok(())
}

/// One run of the sale.
struct SaleRun<'a> {
    args: &'a Bench,
    store: &'a Store,
    signals: &'a Signals,
    ttl: Duration,
    mode: SaleMode,
}

impl SaleRun<'_> {
    async fn run(&self) -> Result<SaleReport, Fault> {
        // Detects an unreachable store before any process is started.
        let connection = Connection::open(self.store, self.mode.protocol).await?;
        let name = fresh_name("");
        let lock = connection.lock(&name, self.ttl)?;
        let (answer, last_death) = self.sell(&name).await;
        let answer = match answer {
            Ok(run) if run.stuck => self.check_store(&connection, &name).await.map(|()| run),
            other => other,
        };
        tokio::select! {
            () = self.tidy_up(&connection, lock, last_death) => {}
            signal = self.signals.end() => return Err(interrupted(signal)),
        }
        if let Connection::Leasehold(client) = connection {
            disconnect(client).await;
        }
        answer
    }

    /// Returns the result of the sale, and the time of the last kill.
    async fn sell(&self, name: &str) -> (Result<SaleReport, Fault>, Option<Instant>) {
        let sale = &self.args.sale;
        let setup = BuyerSetup {
            url: self.store.url().into(),
            protocol: self.mode.protocol,
            name: name.into(),
            ttl_ms: millis(self.ttl),
            buyers: sale.buyers,
        };
        let children = match BuyerProcesses::start(sale.processes, &setup) {
            Ok(children) => children,
            Err(error) => return (Err(refused(error)), None),
        };
        let mut sold = Sale::new(children, sale, self.mode, self.ttl);
        let bar = bar(self.args, sale.stock, &self.mode.to_string());
        let answer = loop {
            tokio::select! {
                step = sold.go_on() => match step {
                    Ok(Some(end)) => break Ok(end),
                    Ok(None) => bar.set_position(sold.sold()),
                    Err(fault) => break Err(fault),
                },
                signal = self.signals.end() => break Err(interrupted(signal)),
            }
        };
        bar.finish_and_clear();
        let last_death = sold.last_death();
        let run = sold.close(*answer.as_ref().unwrap_or(&SaleEnd::Stuck)).await;
        (answer.map(|_| run), last_death)
    }

    /// Returns an error if the store does not answer: that is not a fault of the lock.
    async fn check_store(&self, connection: &Connection, name: &str) -> Result<(), Fault> {
        match connection {
            Connection::Leasehold(client) => {
                client.inspect(name).await.map(|_| ()).map_err(Fault::from)
            }
            Connection::Textbook(..) => Ok(()),
        }
    }

    /// Waits until the holds and claims of killed buyers have ended, and removes the remaining
    /// data.
    async fn tidy_up(&self, connection: &Connection, lock: BenchLock, last_death: Option<Instant>) {
        let at_most = self.ttl * 3 + Duration::from_secs(5);
        match (connection, lock) {
            (Connection::Leasehold(client), BenchLock::Leasehold(lock)) => {
                if let Some(death) = last_death {
                    // A store may remember a dead client for this long.
                    sleep(
                        (death + self.ttl * 4 / 3 + Duration::from_millis(1_200)).since(os::now()),
                    )
                    .await;
                }
                let _ = timeout(at_most, hold_once_more(client, &lock)).await;
            }
            (_, BenchLock::Textbook(lock)) => drop(timeout(at_most, lock.delete()).await),
            _ => {}
        }
    }
}

/// Holds the lock once more, until other clients can see this holder. With that entry, a store
/// drops the entries of dead clients.
async fn hold_once_more(client: &Client, lock: &Mutex) -> Result<(), leasehold::Error> {
    let guard = lock.acquire().await?;
    while client
        .inspect(lock.resource().as_str())
        .await?
        .holders
        .iter()
        .all(|holder| holder.about.is_none())
    {
        sleep(Duration::from_millis(5)).await;
    }
    guard.release().await.map(|_| ())
}
