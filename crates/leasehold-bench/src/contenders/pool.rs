//! Leasehold's pool, and the loop over its members that users would write without it.

use super::{Locker, USUAL_POLL_INTERVAL};
use crate::Error;
use leasehold::{Client, Guard, Lock, LockPool};
use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

pub struct AnyMember {
    search: Search,
    guard: Option<Guard>,
}

enum Search {
    Pool(Box<LockPool>),
    Loop(Vec<Lock>),
}

impl AnyMember {
    pub fn pool(client: &Client, name: &str, size: usize) -> Result<AnyMember, Error> {
        Ok(AnyMember {
            search: Search::Pool(Box::new(client.pool(name, 0..size)?)),
            guard: None,
        })
    }

    pub fn polled(client: &Client, name: &str, size: usize) -> Result<AnyMember, Error> {
        let members = (0..size).map(|member| client.mutex(format!("{name}:{member}")));
        Ok(AnyMember {
            search: Search::Loop(members.collect::<Result<_, _>>()?),
            guard: None,
        })
    }
}

impl Locker for AnyMember {
    async fn acquire(&mut self) -> Result<u64, Error> {
        let guard = match &mut self.search {
            Search::Pool(pool) => pool.acquire().await?,
            Search::Loop(members) => poll(members).await?,
        };
        Ok(self.guard.insert(guard).token().as_u64())
    }

    async fn release(&mut self) -> Result<(), Error> {
        let guard = self.guard.take().ok_or("no member is held")?;
        guard.release().await?;
        Ok(())
    }

    /// Between 0.5 and 1.5 times the mean, since equal holds would free all members at once.
    fn hold_time(&self, mean: Duration) -> Duration {
        mean.mul_f64(0.5 + (random() % 1000) as f64 / 1000.0)
    }
}

async fn poll(members: &mut [Lock]) -> Result<Guard, Error> {
    loop {
        members.sort_by_cached_key(|_| random());
        for member in &*members {
            if let Some(guard) = member.try_acquire().await? {
                return Ok(guard);
            }
        }
        tokio::time::sleep(USUAL_POLL_INTERVAL).await;
    }
}

fn random() -> u64 {
    RandomState::new().hash_one(())
}
