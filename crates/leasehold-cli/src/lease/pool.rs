//! Acquires members of a pool for a command, with the messages about its wait.

use super::lock::apply_policy;
use crate::args::options::LockOptions;
use crate::output::exit;
use crate::output::fault::Fault;
use crate::output::stderr::{print_message, printable};
use crate::output::view::client_text;
use futures_util::future::join_all;
use leasehold::internal::{Caller, PoolMembers};
use leasehold::{Client, Error, GuardSet};
use std::sync::Arc;
use std::time::Duration;

/// A waiting command names the holders of this many members.
const MAX_SHOWN_MEMBERS: usize = 8;

/// The pool that a command names.
#[derive(Clone, Debug)]
pub struct PoolRequest<'a> {
    /// The pool's name.
    pub name: &'a str,
    /// Its members.
    pub members: Arc<PoolMembers>,
    /// How many of them the command needs.
    pub count: usize,
    /// The policy of each member.
    pub options: &'a LockOptions,
    /// True if members in cooldown are taken when too few are free (`--reopen`).
    pub skips_cooldown: bool,
    /// The command that waits.
    pub caller: &'a Caller,
}

impl PoolRequest<'_> {
    /// Acquires the members, within `timeout` if there is one.
    ///
    /// # Errors
    /// [`exit::BUSY`] if too few became free, or another [`Fault`].
    pub async fn acquire(
        &self,
        client: &Client,
        timeout: Option<Duration>,
    ) -> Result<GuardSet, Fault> {
        let pool = client
            .pool_of(Arc::clone(&self.members))?
            .with(|lock| {
                apply_policy(lock, self.options)
                    .full_ttl(true)
                    .for_caller(self.caller)
            })
            .several(self.count)?;

        // The other members keep their cooldown.
        for _ in (0..self.count).filter(|_| self.skips_cooldown) {
            if let Some(guards) = pool.try_acquire().await? {
                return Ok(guards);
            }
            self.reopen_one(client).await?;
        }

        let granted = match timeout {
            Some(timeout) => pool.acquire_timeout(timeout).await?,
            None => Some(pool.acquire().await?),
        };
        granted.ok_or_else(|| self.busy_fault())
    }

    async fn reopen_one(&self, client: &Client) -> Result<(), Error> {
        for member in self.members.names() {
            if client.reopen(member).await? {
                break;
            }
        }
        Ok(())
    }

    fn busy_fault(&self) -> Fault {
        let size = self.members.names().len();
        let reason = match self.count {
            1 => format!("no member of the pool (size {size}) was found free"),
            count => {
                format!("fewer than {count} members of the pool (size {size}) were found free")
            }
        };
        Fault::new(
            exit::BUSY,
            format!("{} was not granted: {reason}", self.name),
        )
    }

    /// Tells the user what the command waits for, and who has the first members.
    pub async fn print_wait(&self, client: &Client) {
        let names = self.members.names();
        let wanted = match self.count {
            1 => "any member".to_owned(),
            count => format!("any {count} members"),
        };
        let mut message = format!(
            "waiting for {}: {wanted} of a pool of {}",
            self.name,
            names.len()
        );

        let shown = names.iter().take(MAX_SHOWN_MEMBERS);
        let locks = join_all(shown.map(|name| client.inspect(name))).await;
        for lock in locks.iter().flatten() {
            if let Some(holder) = lock.holders.first() {
                let name = printable(lock.resource.as_str());
                message += &format!("; {name} is held by {}", client_text(holder));
            }
        }
        print_message(message);
    }
}
