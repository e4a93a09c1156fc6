//! The Rust worker of the comparisons. `workers` describes its protocol.

use super::plan::{Contender, POOL_PREFIX, READ_LOCK, SALE_TIMEOUT, SEMAPHORE_PREFIX};
use crate::contenders::pool::AnyMember;
use crate::contenders::{Locker, USUAL_POLL_INTERVAL, bare, fifo, ours};
#[cfg(feature = "rivals")]
use crate::contenders::{etcd_lock::EtcdLock, sql::SqlLock};
use crate::{Error, clock};
use leasehold::{Client, ErrorKind, Lock};
use std::collections::HashMap;
use std::time::Duration;
use std::{env, io, thread};
use tokio::runtime::{Builder, Runtime};

/// The request, grant, release and token of each hold of one caller.
type Holds = Vec<[u64; 4]>;

/// Responds to requests. The process's arguments are its role, the microseconds of a hold, and its
/// number of threads.
pub fn run() -> Result<(), Error> {
    let argument = |index| env::args().nth(index).ok_or("an argument is missing");
    let hold = Duration::from_micros(argument(2)?.parse()?);
    let runtime = new_runtime(argument(3)?.parse()?)?;
    let mut connected = HashMap::new();
    println!("`SET NX`");

    for line in io::stdin().lines() {
        let words: Vec<String> = line?.split(' ').map(str::to_owned).collect();
        let [contender, url, millis, names @ ..] = &words[..] else {
            return Err("incomplete request".into());
        };
        let contender: Contender = serde_json::from_value(contender.as_str().into())?;
        let key = (contender, url.clone(), names.to_vec());
        let mut callers = match connected.remove(&key) {
            Some(callers) => callers,
            None => runtime.block_on(connect(contender, url, names))?,
        };

        let end = clock::now() + millis.parse::<u64>()? * 1_000_000;
        let holds = callers.run_until(&runtime, end, hold)?;
        println!("{}", serde_json::to_string(&holds)?);
        connected.insert(key, callers);
    }
    Ok(())
}

pub fn new_runtime(threads: usize) -> io::Result<Runtime> {
    Builder::new_multi_thread()
        .worker_threads(threads)
        .enable_all()
        .build()
}

async fn connect(
    contender: Contender,
    url: &str,
    names: &[String],
) -> Result<Box<dyn Callers>, Error> {
    match contender {
        Contender::Leasehold if names[0].starts_with(POOL_PREFIX) => {
            let client = Client::connect(url).await?;
            each(names, async |name| {
                AnyMember::pool(&client, name, pool_size(name)?)
            })
            .await
        }
        Contender::PolledMembers => {
            let client = Client::connect(url).await?;
            each(names, async |name| {
                AnyMember::polled(&client, name, pool_size(name)?)
            })
            .await
        }
        Contender::Semaphore => {
            let client = Client::connect(url).await?;
            each(names, async |name| {
                let permits = pool_size(name)?.try_into()?;
                Ok(ours::Ours::new(client.semaphore(name, permits)?))
            })
            .await
        }
        Contender::Leasehold => {
            let client = Client::connect(url).await?;
            each(names, async |name| {
                Ok(ours::Ours::new(lock_of(&client, name)?))
            })
            .await
        }
        Contender::Impatient => {
            let client = Client::connect(url).await?;
            each(names, async |name| {
                Ok(ours::Ours::new(client.mutex(name)?).with_timeout(SALE_TIMEOUT))
            })
            .await
        }
        Contender::DropIn => Err("only the Python worker has a drop-in lock".into()),
        Contender::Library => Ok(Box::new(
            bare::connect(url, names, bare::POLL_INTERVAL).await?,
        )),
        Contender::PolledKey => Ok(Box::new(
            bare::connect(url, names, USUAL_POLL_INTERVAL).await?,
        )),
        Contender::LuaQueue => Ok(Box::new(fifo::connect(url, names).await?)),
        #[cfg(feature = "rivals")]
        Contender::PolledTable => {
            each(names, async |name| SqlLock::in_table(url, name).await).await
        }
        #[cfg(feature = "rivals")]
        Contender::AdvisoryLock if names[0] == READ_LOCK => {
            each(names, async |name| SqlLock::shared(url, name).await).await
        }
        #[cfg(feature = "rivals")]
        Contender::AdvisoryLock | Contender::GetLock => {
            each(names, async |name| SqlLock::native(url, name).await).await
        }
        #[cfg(feature = "rivals")]
        Contender::LockService => {
            each(names, async |name| EtcdLock::connect(url, name).await).await
        }
        #[cfg(not(feature = "rivals"))]
        _ => Err("built without the feature `rivals`".into()),
    }
}

fn pool_size(name: &str) -> Result<usize, Error> {
    Ok(name.trim_start_matches(POOL_PREFIX).parse()?)
}

fn lock_of(client: &Client, name: &str) -> Result<Lock, Error> {
    Ok(match name.strip_prefix(SEMAPHORE_PREFIX) {
        Some(permits) => client.semaphore(name, permits.parse()?)?,
        None if name == READ_LOCK => client.rw_lock(name)?.read(),
        None => client.mutex(name)?,
    })
}

async fn each<L: Locker>(
    names: &[String],
    open: impl AsyncFn(&str) -> Result<L, Error>,
) -> Result<Box<dyn Callers>, Error> {
    let mut locks = Vec::new();
    for name in names {
        locks.push(open(name).await?);
    }
    Ok(Box::new(locks))
}

/// The locks of a process's callers, whatever their type.
trait Callers {
    fn run_until(
        &mut self,
        runtime: &Runtime,
        end: u64,
        hold: Duration,
    ) -> Result<Vec<Holds>, Error>;
}

impl<L: Locker> Callers for Vec<L> {
    fn run_until(
        &mut self,
        runtime: &Runtime,
        end: u64,
        hold: Duration,
    ) -> Result<Vec<Holds>, Error> {
        let tasks: Vec<_> = self
            .drain(..)
            .map(|lock| runtime.spawn(cycle(lock, end, hold)))
            .collect();

        let mut callers = Vec::new();
        for task in tasks {
            let (lock, holds) = runtime.block_on(task)??;
            self.push(lock);
            callers.push(holds);
        }
        Ok(callers)
    }
}

async fn cycle<L: Locker>(mut lock: L, end: u64, hold: Duration) -> Result<(L, Holds), Error> {
    let mut holds = Vec::new();
    loop {
        let requested = clock::now();
        if requested >= end {
            return Ok((lock, holds));
        }

        let token = lock.acquire().await?;
        let granted = clock::now();
        if !hold.is_zero() {
            let hold = lock.hold_time(hold);
            // Tokio's timer would add about a millisecond.
            tokio::task::spawn_blocking(move || thread::sleep(hold)).await?;
        }
        holds.push([requested, granted, clock::now(), token]);
        lock.release().await.or_else(tolerate_slow_release)?;
    }
}

/// Leasehold retries a release that timed out in the background. That is slow, but no failure: the
/// time counts as idle.
fn tolerate_slow_release(error: Error) -> Result<(), Error> {
    if error.downcast_ref().map(leasehold::Error::kind) != Some(ErrorKind::Unavailable) {
        return Err(error);
    }
    eprintln!("warning: a release continues in the background: {error}");
    Ok(())
}
