//! Accepts the clients of an agent, and knows when the last one has left.

use super::clients::StoreClients;
use super::lines::Outbox;
use super::session::{Session, SessionContext};
use crate::args::options::StoreOptions;
use crate::os::listener::{Accepted, AgentListener};
use leasehold::Error;
use std::cell::Cell;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::task::spawn_local;
use tokio::time::{sleep, timeout};

/// How long an agent that a client started waits for its first connection.
const FIRST_CONNECTION: Duration = Duration::from_secs(10);

/// The pause after a connection that the operating system refused.
const RETRY: Duration = Duration::from_millis(50);

/// The state that all connections share.
pub struct AgentServer {
    /// The library's clients.
    pub clients: Rc<StoreClients>,
    sessions: Cell<usize>,
    session_ended: Notify,
    /// True once the agent is to end: connections without a lock are closed.
    closes: watch::Sender<bool>,
}

impl AgentServer {
    /// A server whose clients use this store, unless they name another.
    pub fn new(store: StoreOptions) -> AgentServer {
        AgentServer {
            clients: Rc::new(StoreClients::new(store)),
            sessions: Cell::new(0),
            session_ended: Notify::new(),
            closes: watch::Sender::new(false),
        }
    }

    /// Accepts connections until `end`. With `own_user`, refuses those of other users.
    pub async fn accept(
        self: &Rc<AgentServer>,
        listener: &mut AgentListener,
        own_user: bool,
        end: impl Future<Output = ()>,
    ) {
        let mut end = pin!(end);
        loop {
            tokio::select! {
                () = &mut end => return,
                accepted = listener.accept() => match accepted {
                    Ok(client) => self.serve(client, own_user),
                    // Too many open files. Another client's end makes room.
                    Err(_) => sleep(RETRY).await,
                },
            }
        }
    }

    fn serve(self: &Rc<AgentServer>, client: Accepted, own_user: bool) {
        let server = Rc::clone(self);
        server.sessions.set(server.sessions.get() + 1);
        spawn_local(async move {
            if let Some(user) = client.other_than.filter(|_| own_user) {
                let error = Error::permission(format!("this agent serves user {user} only"));
                let (outbox, write) = Outbox::new(client.output);
                outbox.fail(1, error);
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
        self.closes.send_replace(true);
    }

    /// Returns the context of a new session.
    pub fn context(&self) -> SessionContext<'_> {
        SessionContext { clients: &self.clients, closes: self.closes.subscribe() }
    }

    /// Returns once no connection is left.
    pub async fn left_alone(&self) {
        while self.sessions.get() > 0 {
            self.session_ended.notified().await;
        }
    }

    /// Returns once the last connection has ended, or if none comes.
    pub async fn abandoned(&self) {
        let first_ended = timeout(FIRST_CONNECTION, self.session_ended.notified()).await.is_ok();
        if first_ended || self.sessions.get() > 0 {
            self.left_alone().await;
        }
    }
}
