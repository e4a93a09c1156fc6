//! Lets a holder find a new primary in time for the pause, and a paused client find its end.
//!
//! A dead host sends no reset, and a pooler keeps its connections open. So a client with a hold
//! reads the server row every second. A silent connection may only be slow, and a new login may
//! fail. It is therefore replaced only once another connection has reached a different server.

use super::batch::{BatchDatabase, Batcher};
use super::batch_statement::Statement;
use super::link::{Link, STEP_TIMEOUT};
use crate::engines::record::claims::Claims;
use crate::engines::record::claims::recovery::pause_error;
use crate::engines::record::store::server_row::ServerRow;
use crate::engines::record::store::{Change, RecoveryStore, Stored, Write};
use crate::error::Error;
use crate::net::dial;
use crate::runtime::Runtime;
use async_trait::async_trait;
use futures_util::future::join;
use leasehold_core::ResourceName;
use leasehold_core::recovery::PING_INTERVAL;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;

/// Once a pooler has delayed a read for longer, the reads get a connection of their own.
const MAX_POOL_DELAY: Duration = Duration::from_millis(250);

/// How often the end of a pause is checked while that fails.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// A database whose server can tell whether it may lack the commits of an earlier one.
pub(crate) trait RecoverableDatabase: BatchDatabase {
    /// Reads the server row. `None` if the connection no longer leads to the server that it was
    /// opened to, or if that accepts no writes.
    fn read_server_row(
        &self,
        session: &Self::Session,
    ) -> impl Future<Output = Result<Option<Stored>, Error>> + Send;

    /// Pings the server if this user cannot afford a read every second. Returns whether it did.
    fn ping_instead(&self, _: &Self::Session) -> impl Future<Output = bool> + Send {
        async { false }
    }

    /// True if a connection of its own reaches another primary than `session` has. Writes nothing.
    fn has_new_primary(
        self: &Arc<Self>,
        session: &Self::Session,
    ) -> impl Future<Output = bool> + Send;

    /// See [`RecoveryStore::differs_from`].
    fn differs_from(
        &self,
        session: &Self::Session,
        identity: &str,
    ) -> impl Future<Output = Result<bool, Error>> + Send;

    /// See [`RecoveryStore::is_pooled`].
    fn is_pooled(&self) -> bool {
        false
    }

    /// See [`RecoveryStore::raise_counter_above`].
    fn raise_counter_above(
        &self,
        session: &Self::Session,
        token: u64,
    ) -> impl Future<Output = Result<(), Error>> + Send;
}

/// Returns the write with which a new connection to the server `identity` must begin an epoch.
pub(crate) fn first_write(claims: &Claims, identity: &str, stored: &Stored) -> Option<Statement> {
    let text = claims.recovery.replacement(identity, stored)?;
    let change = Change::new(stored.version, &text);
    Some(Statement::in_recovery(&ServerRow::name(), change))
}

#[async_trait]
impl<D: RecoverableDatabase> RecoveryStore for Arc<Batcher<D>> {
    async fn write(&self, name: &ResourceName, change: Change<'_>) -> Result<Write, Error> {
        self.execute(Statement::in_recovery(name, change)).await
    }

    fn is_pooled(&self) -> bool {
        self.database.is_pooled()
    }

    async fn check_server(&self) -> Result<(), Error> {
        if !self.claims.recovery.has_epoch() {
            return Ok(());
        }
        self.check(&*D::session(self.link()).await?).await
    }

    async fn differs_from(&self, identity: &str) -> Result<bool, Error> {
        let session = D::session(self.polling_link()).await?;
        self.database.differs_from(&session, identity).await
    }

    async fn raise_counter_above(&self, token: u64) -> Result<(), Error> {
        let session = D::session(self.polling_link()).await?;
        self.database.raise_counter_above(&session, token).await
    }

    async fn monitor(&self) {
        let recovery = &self.claims.recovery;
        let mut is_pool_busy = false;
        loop {
            while !self.needs_checks() {
                recovery.needs_checks.notified().await;
            }

            let now = self.runtime.now();
            let pause_left = recovery.pause_end().map(|end| end.since(now));
            let delay = match pause_left {
                Some(Duration::ZERO) => RETRY_DELAY,
                Some(left) => left.min(PING_INTERVAL),
                None => PING_INTERVAL,
            };
            self.runtime.sleep(delay).await;

            // Behind a pooler, a renewal would wait for the read's turn, and then for its own.
            let link = if is_pool_busy && !recovery.is_paused() {
                self.spare_link()
            } else {
                self.link()
            };
            let started_at = self.runtime.now();
            self.check_or_find_primary(link).await;
            is_pool_busy |=
                self.is_pooled() && self.runtime.now().since(started_at) > MAX_POOL_DELAY;
        }
    }
}

impl<D: RecoverableDatabase> Batcher<D> {
    fn needs_checks(&self) -> bool {
        self.claims.recovery.is_paused() || self.claims.holds_any_lock()
    }

    async fn check_or_find_primary(&self, link: &Link<D::Session>) {
        let (responded, mut response) = oneshot::channel::<()>();

        // A link that is down reads the row when it connects, and one that sleeps must not wake.
        let check = async {
            while self.needs_checks()
                && self.claims.recovery.has_epoch()
                && let Some(session) = link.open_session()
            {
                let pinging = self.ping(&session);
                if Runtime::timeout(STEP_TIMEOUT, pinging).await.is_some() {
                    break;
                }
            }
            drop(responded);
        };

        // A response cancels no search, since MySQL counts an aborted login against its host.
        let search = async {
            let mut due = self.runtime.now() + PING_INTERVAL;
            while self.runtime.timeout_at(due, &mut response).await.is_none() {
                due = self.runtime.now() + PING_INTERVAL;
                self.find_new_primary(link).await;
            }
        };
        join(check, search).await;
    }

    /// Ignores an error, since a link replaces a connection that has failed.
    async fn ping(&self, session: &D::Session) {
        if self.claims.recovery.is_paused() || !self.database.ping_instead(session).await {
            let _ = self.check(session).await;
        }
    }

    /// Reads the server row. Fails, and replaces all connections, unless it is the known server's.
    async fn check(&self, session: &D::Session) -> Result<(), Error> {
        let recovery = &self.claims.recovery;
        let generation = recovery.generation();

        let stored = self.database.read_server_row(session).await?;
        if recovery.generation() != generation {
            return Err(pause_error());
        }

        let Some(stored) = stored.filter(|stored| !recovery.shows_loss(stored)) else {
            recovery.moved.notify_waiters();
            return Err(pause_error());
        };
        self.claims.on_server_row(&stored);
        Ok(())
    }

    async fn find_new_primary(&self, link: &Link<D::Session>) {
        let Some(session) = link.open_session() else {
            return;
        };

        let searching = self.database.has_new_primary(&session);
        if dial::with_stall_timeout(&self.runtime, STEP_TIMEOUT, searching).await == Some(true) {
            self.claims.recovery.moved.notify_waiters();
        }
    }
}
