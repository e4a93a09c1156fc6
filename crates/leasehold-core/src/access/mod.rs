//! The rules of a fallback: which of two stores a process may use.
//!
//! A process that cannot reach the first store does not know whether other processes still can. So
//! the second store, a database, decides which one is in use:
//!
//! 1. A process uses a store only while it has an **access lease** for it. The lease counts from
//!    the time at which its request was sent.
//! 2. The database grants access leases for one store at a time.
//! 3. A hold expires no later than the access lease of its process, and the process gives up the
//!    access lease only after all its holds have ended.
//! 4. Each change of store increments the **epoch**. A grant is valid only in the epoch in which
//!    its claim was sent.
//!
//! `AccessRecord` is the database's side of these rules, and `AccessLease` is a process's side.

#[cfg(test)]
mod tests;
mod text;

use crate::lease::Timing;
use crate::time::Instant;
use crate::token::Token;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::time::Duration;

/// One of the two stores.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum WhichStore {
    /// The fast store.
    First,
    /// The database, which also decides which of the two is in use.
    Second,
}

/// A process's request to the access record.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct AccessRequest {
    /// The client's half of its claim ids.
    pub client: u64,
    /// Increases with each request of the client.
    pub number: u64,
    /// Identifies the client's first store, by default by its URL without secrets. Clients with
    /// different first stores would not exclude each other, so they never have access together.
    pub first: Arc<str>,
    /// The requested change.
    pub operation: AccessOperation,
    /// How long an access lease lasts.
    pub span: Duration,
    /// A value that changes when the database fails over, such as PostgreSQL's timeline. Empty if
    /// the request does not report one.
    pub history: Arc<str>,
}

/// A change that a process requests from the access record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum AccessOperation {
    /// Requests an access lease for `store`, and ends the client's previous one. With `either`, the
    /// client also accepts the other store if other clients use it.
    Join {
        /// The preferred store.
        store: WhichStore,
        /// True if the client can also use the other store.
        either: bool,
    },
    /// Renews the access lease.
    Renew {
        /// The epoch in which the lease was granted.
        epoch: u16,
    },
    /// Gives up the access lease.
    Leave,
    /// Only reads the record.
    Look,
}

/// The access record after a request.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct AccessReply {
    /// True if the request acquired or renewed an access lease.
    pub granted: bool,
    /// The store in use.
    pub store: WhichStore,
    /// Starts at 1, and increases with each change of store.
    pub epoch: u16,
    /// How many other clients have an access lease.
    pub others: usize,
    /// The name of the first store that the record is for, which those clients use.
    pub first: String,
    /// The database's time.
    pub now: Instant,
    /// How much longer the database grants no new access leases, after a failover.
    pub closed_for: Duration,
}

impl AccessReply {
    /// True if the store has changed for the last time: locks stay in the database.
    pub fn is_final(&self) -> bool {
        self.store == WhichStore::Second && self.epoch >= Token::MAX_EPOCH - 1
    }
}

/// The access leases of all clients. The database applies requests atomically, by its own clock.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct AccessRecord {
    epoch: u16,
    store: WhichStore,
    first_store: String,
    /// The last `AccessRequest::history` that was not empty.
    history: String,
    /// After a failover, no client may join before this time.
    closed_until: Instant,
    clients: Vec<LeaseEntry>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct LeaseEntry {
    client: u64,
    number: u64,
    /// When the access lease expires, by the database's clock.
    end: Instant,
}

const NEVER_CLOSED: Instant = Instant::from_nanos(0);

impl Default for AccessRecord {
    /// An unused record. Epoch 0 is reserved for clients without a fallback.
    fn default() -> AccessRecord {
        let first_store = String::new();
        let history = String::new();
        let clients = Vec::new();
        AccessRecord {
            epoch: 1,
            store: WhichStore::First,
            first_store,
            history,
            closed_until: NEVER_CLOSED,
            clients,
        }
    }
}

impl AccessRecord {
    /// Executes a request at the store's time `now`.
    pub fn apply(&mut self, now: Instant, request: &AccessRequest) -> AccessReply {
        self.clients.retain(|entry| entry.end > now);
        let own_index = self
            .clients
            .iter()
            .position(|entry| entry.client == request.client);

        // Ignore a request that arrives after a later one from the same client.
        if own_index.is_none_or(|at| self.clients[at].number < request.number) {
            self.detect_failover(now, request);
            match request.operation {
                AccessOperation::Join { store, either } => {
                    own_index.map(|at| self.clients.swap_remove(at));
                    if now >= self.closed_until && self.try_admit(request, store, either) {
                        self.add_lease(now, request);
                    }
                }
                AccessOperation::Renew { epoch } if epoch == self.epoch => {
                    own_index.map(|at| self.clients.swap_remove(at));
                    self.add_lease(now, request);
                }
                AccessOperation::Leave => drop(own_index.map(|at| self.clients.swap_remove(at))),
                AccessOperation::Renew { .. } | AccessOperation::Look => {}
            }
        }

        let own_entry = self
            .clients
            .iter()
            .find(|entry| entry.client == request.client);
        AccessReply {
            // Only a request that was granted has put its number into the entry.
            granted: own_entry.is_some_and(|entry| entry.number == request.number),
            store: self.store,
            epoch: self.epoch,
            others: self.clients.len() - usize::from(own_entry.is_some()),
            first: self.first_store.clone(),
            now,
            closed_for: self.closed_until.since(now),
        }
    }

    /// A failover may have lost access leases and a change of store. So no client may join until
    /// those leases have expired. Only leases of the current epoch can still be renewed.
    fn detect_failover(&mut self, now: Instant, request: &AccessRequest) {
        if request.history.is_empty() || self.history == *request.history {
            return;
        }

        // The first history that the record sees is not a failover.
        if !self.history.is_empty() {
            self.closed_until = now + request.span;
        }

        self.history = String::from(&*request.history);
    }

    /// True if the client may join. Changes the store only if no other client has an access lease.
    fn try_admit(
        &mut self,
        request: &AccessRequest,
        store: WhichStore,
        accepts_either: bool,
    ) -> bool {
        if self.first_store.is_empty() {
            self.first_store = String::from(&*request.first);
        }

        let same_first = self.first_store == *request.first;
        if !self.clients.is_empty() {
            return same_first && (self.store == store || accepts_either);
        }
        // No other client has an access lease. The epoch stays if the client wants the store in
        // use.
        if self.store == store && same_first {
            return true;
        }

        // Epochs are limited, because each token contains one. The last possible change must be to
        // the database, where the locks then stay. So a change to the first store must leave one
        // epoch for the change back.
        let max_epoch = if store == WhichStore::First {
            Token::MAX_EPOCH - 1
        } else {
            Token::MAX_EPOCH
        };
        if self.epoch >= max_epoch {
            return same_first && accepts_either;
        }

        self.epoch += 1;
        self.store = store;
        self.first_store = String::from(&*request.first);
        true
    }

    fn add_lease(&mut self, now: Instant, request: &AccessRequest) {
        self.clients.push(LeaseEntry {
            client: request.client,
            number: request.number,
            end: now + request.span,
        });
    }
}

/// A process's own view of its access lease.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct AccessLease {
    access: Option<Access>,
    last_request: u64,
    /// When the last request was sent, until its reply arrives.
    sent_at: Option<Instant>,
}

/// The permission to use one store until a deadline.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Access {
    /// The store.
    pub store: WhichStore,
    /// The epoch.
    pub epoch: u16,
    /// The deadline, by the process's clock.
    pub end: Instant,
}

impl AccessLease {
    /// The store that the process may use now.
    pub fn access(&self, now: Instant) -> Option<Access> {
        self.access.filter(|access| now < access.end)
    }

    /// How much longer holds of this epoch may last.
    pub fn left(&self, now: Instant, epoch: u16) -> Duration {
        self.access
            .filter(|access| access.epoch == epoch)
            .map_or(Duration::ZERO, |access| access.end.since(now))
    }

    /// Records that a request is sent now, and returns its number. Joining or leaving ends the
    /// access lease, so do either only after all holds of the process have ended.
    pub fn send(&mut self, now: Instant, operation: AccessOperation) -> u64 {
        if !matches!(
            operation,
            AccessOperation::Renew { .. } | AccessOperation::Look
        ) {
            self.access = None;
        }

        self.last_request += 1;
        self.sent_at = Some(now);
        self.last_request
    }

    /// Handles the reply to request `number`, unless a later request was sent since.
    // Safe: the database started to count the lease's duration after the request was sent.
    pub fn on_reply(
        &mut self,
        number: u64,
        reply: &AccessReply,
        timing: Timing,
        duration: Duration,
    ) {
        let Some(sent_at) = self.sent_at.take_if(|_| number == self.last_request) else {
            return;
        };
        if !reply.granted {
            return;
        }

        let end = timing.deadline(sent_at, duration);
        // Keep the later deadline. Both belong to the same epoch: `send` has cleared `access`
        // unless this is a renewal, and a renewal is granted only in the epoch of its lease.
        let end = self.access.map_or(end, |access| access.end.max(end));
        self.access = Some(Access {
            store: reply.store,
            epoch: reply.epoch,
            end,
        });
    }
}
