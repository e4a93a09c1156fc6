//! Accepts the clients of an agent, and detects when the last one has disconnected.

use super::clients::ClientPool;
use super::lines::Outbox;
use super::presence::Presence;
use super::session::{Session, SessionContext};
use crate::args::options::StoreOptions;
use crate::os::listener::{AcceptedConnection, AgentListener};
use crate::os::spawn_local;
use leasehold::Error;
use std::cell::Cell;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};

/// How long an agent that was started by a client waits for its first connection.
const FIRST_CLIENT_TIMEOUT: Duration = Duration::from_secs(10);

const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(50);

/// The state that all connections share.
pub struct AgentServer {
    /// The pool of library clients.
    pub clients: Rc<ClientPool>,
    /// What the agent still has to stay for.
    pub presence: Rc<Presence>,
    sessions: Cell<usize>,
    session_ended: Notify,
    /// True once the agent is shutting down: connections without a lock are then closed.
    closing: watch::Sender<bool>,
}

impl AgentServer {
    /// Creates a server whose clients use `store` unless they specify another.
    pub fn new(store: StoreOptions, is_shared: bool) -> AgentServer {
        AgentServer {
            clients: Rc::new(ClientPool::new(store, is_shared)),
            presence: Rc::default(),
            sessions: Cell::new(0),
            session_ended: Notify::new(),
            closing: watch::Sender::new(false),
        }
    }

    /// Accepts connections until `shutdown` completes.
    pub async fn accept(
        self: &Rc<AgentServer>,
        listener: &mut AgentListener,
        same_user_only: bool,
        shutdown: impl Future<Output = ()>,
    ) {
        let mut shutdown = pin!(shutdown);
        loop {
            tokio::select! {
                () = &mut shutdown => return,
                accepted = listener.accept() => match accepted {
                    Ok(client) => self.serve(client, same_user_only),
                    // Too many open files. Another client's disconnect frees some.
                    Err(_) => sleep(ACCEPT_RETRY_DELAY).await,
                },
            }
        }
    }

    fn serve(self: &Rc<AgentServer>, client: AcceptedConnection, same_user_only: bool) {
        let server = Rc::clone(self);
        server.sessions.set(server.sessions.get() + 1);

        spawn_local(async move {
            // `user` is the agent's own, and is set if the client runs as another one.
            if let Some(user) = client.foreign_to_uid
                && same_user_only
            {
                let error = Error::permission(format!("this agent serves user {user} only"));
                let (outbox, write) = Outbox::new(client.output);
                // No request is read, so this assumes that the client's `hello` has the id 1.
                outbox.fail(1, error);

                // `write` completes only once the outbox is dropped.
                drop(outbox);
                write.await;
            } else {
                Session::serve(server.context(), client).await;
            }

            server.sessions.set(server.sessions.get() - 1);
            server.session_ended.notify_one();
        });
    }

    /// Closes each connection as soon as it has no lock.
    pub fn close_idle(&self) {
        self.closing.send_replace(true);
    }

    /// Returns the context of a new session.
    pub fn context(&self) -> SessionContext<'_> {
        SessionContext {
            clients: &self.clients,
            closing: self.closing.subscribe(),
            presence: &self.presence,
        }
    }

    /// Waits until no connection is left.
    pub async fn wait_until_empty(&self) {
        while self.sessions.get() > 0 {
            self.session_ended.notified().await;
        }
    }

    /// Waits until the last connection has closed, or until the first one fails to arrive in time.
    pub async fn wait_until_unused(&self) {
        let had_client = timeout(FIRST_CLIENT_TIMEOUT, self.session_ended.notified())
            .await
            .is_ok();
        if had_client || self.sessions.get() > 0 {
            self.wait_until_empty().await;
        }
    }
}
