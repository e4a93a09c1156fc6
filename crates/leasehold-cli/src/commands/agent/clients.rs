//! One library client per process that uses the agent, so that `list` shows that process.
//!
//! A *session* is one connection to the agent. It checks out the `StoreLink` of its process at
//! `hello`, and checks it in when it closes. Sessions with the same `ClientKey` share one link.

use super::claims::ProcessClaims;
use super::link::{ClientKey, StoreLink};
use super::requests::HelloRequest;
use crate::args::options::StoreOptions;
use crate::os::{now, spawn_local};
use crate::store::{Store, is_relative, names_store};
use leasehold::Error;
use leasehold::url::Url;
use std::cell::RefCell;
use std::collections::HashMap;
use std::rc::{Rc, Weak};
use std::time::Duration;
use tokio::task::AbortHandle;
use tokio::time::sleep;

/// How long a client stays connected to the store after its last session, so that another session
/// with the same key need not connect again.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// Replaces [`IDLE_TIMEOUT`] after a `goodbye`. A program that opens and closes a client for each
/// request still keeps its connection while it is busy.
const GOODBYE_TIMEOUT: Duration = Duration::from_millis(200);

struct PooledClient {
    link: Rc<StoreLink>,
    sessions: usize,
    /// The task that disconnects it, while it has no session.
    idle_timer: Option<AbortHandle>,
}

/// A store and a process id. A process with several labels has several clients for one store.
type ProcessKey = (Store, Option<u32>);

/// The library clients of all processes.
pub struct ClientPool {
    /// The agent's own store, for processes that specify none.
    defaults: StoreOptions,
    /// True if an operator has started this agent, who may want the default file.
    is_shared: bool,
    clients: RefCell<HashMap<ClientKey, PooledClient>>,
    claims: RefCell<HashMap<ProcessKey, Weak<ProcessClaims>>>,
}

impl ClientPool {
    /// Creates an empty pool.
    pub fn new(defaults: StoreOptions, is_shared: bool) -> ClientPool {
        ClientPool {
            defaults,
            is_shared,
            clients: RefCell::default(),
            claims: RefCell::default(),
        }
    }

    /// Returns the pool key for a `hello`. `pid` is the peer's process id as seen by the agent.
    ///
    /// # Errors
    /// The URL is invalid, or a private agent has none.
    pub fn key(&self, hello: &HelloRequest, pid: Option<i32>) -> Result<ClientKey, Error> {
        if self.uses_default_store(hello) && !self.is_shared {
            return Err(Error::config(
                "no store is configured: pass a URL or set LEASEHOLD_URL, such as redis://HOST; sqlite: locks among this user's processes on this host, and memory: within this process",
            ));
        }

        let mut store = StoreOptions {
            quiet: true,
            ..self.defaults.clone()
        };
        if let Some(url) = &hello.url {
            if Url::parse(url).is_ok_and(|url| is_relative(&url)) {
                let msg = "the agent runs in another directory: write the whole path after sqlite:";
                return Err(Error::config(msg));
            }
            store.url = Some(url.clone());
            store.url_file = None;
        }
        store.fallback = hello.fallback.clone().or(store.fallback);

        let store = Store::choose_any(&store).map_err(|fault| Error::config(fault.message))?;
        // All processes of one agent share one in-memory store, even if the URL is the agent's own.
        let store = if store.url().text() == "memory:" {
            store.with_url(Url::parse("memory:agent")?)
        } else {
            store
        };

        let store = if hello.no_fallback {
            store.without_fallback()
        } else {
            store
        };

        // Processes in some containers are invisible to the agent: use the id that they report.
        let peer_pid = pid
            .and_then(|pid| u32::try_from(pid).ok())
            .filter(|pid| *pid > 0);

        let program = hello.program.clone();
        let label = hello.label.clone();
        let credentials_id = hello.credentials.clone();
        Ok(ClientKey {
            store,
            pid: peer_pid.or(hello.pid),
            program,
            label,
            credentials_id,
        })
    }

    /// Returns true if neither the client nor the agent's options or environment specify a store.
    pub fn uses_default_store(&self, hello: &HelloRequest) -> bool {
        hello.url.is_none() && !names_store(&self.defaults)
    }

    /// Returns a process's link to its store, and counts one more session on it.
    pub fn check_out(&self, key: ClientKey) -> Rc<StoreLink> {
        let mut clients = self.clients.borrow_mut();
        let new_entry = |key: &ClientKey| PooledClient {
            link: Rc::new(StoreLink::new(key.clone())),
            sessions: 0,
            idle_timer: None,
        };

        let pooled = clients.entry(key).or_insert_with_key(new_entry);
        pooled.sessions += 1;
        pooled.idle_timer.take().inspect(AbortHandle::abort);
        pooled.link.has_said_goodbye.set(false);
        Rc::clone(&pooled.link)
    }

    /// Returns the claims that the process with this key has in its store.
    pub fn process_claims(&self, key: &ClientKey) -> Rc<ProcessClaims> {
        let mut by_process = self.claims.borrow_mut();
        by_process.retain(|_, claims| claims.strong_count() > 0);

        let entry = by_process.entry((key.store.clone(), key.pid)).or_default();
        let claims = entry.upgrade().unwrap_or_default();
        *entry = Rc::downgrade(&claims);
        claims
    }

    /// Ends one session. After the last one, the client is disconnected unless another follows soon.
    pub fn check_in(self: &Rc<ClientPool>, key: &ClientKey) {
        let mut clients = self.clients.borrow_mut();
        let Some(pooled) = clients.get_mut(key) else {
            return;
        };

        pooled.sessions -= 1;
        if pooled.sessions == 0 {
            let timer = spawn_local(Rc::clone(self).disconnect_when_idle(key.clone()));
            pooled.idle_timer = Some(timer.abort_handle());
        }
    }

    async fn disconnect_when_idle(self: Rc<ClientPool>, key: ClientKey) {
        let deadline = now() + IDLE_TIMEOUT;
        let may_end_early = || {
            let clients = self.clients.borrow();
            clients.get(&key).is_none_or(PooledClient::is_finished)
        };

        sleep(GOODBYE_TIMEOUT).await;
        while now() < deadline && !may_end_early() {
            sleep(GOODBYE_TIMEOUT).await;
        }

        let unused = self.clients.borrow_mut().remove(&key);
        if let Some(unused) = unused {
            disconnect(unused).await;
        }
    }

    /// Disconnects all clients, after the store has replied to their last releases.
    pub async fn close(&self) {
        for pooled in self.clients.take().into_values() {
            disconnect(pooled).await;
        }
    }
}

impl PooledClient {
    /// True after a `goodbye`, unless a disconnect would cancel a request or the retry of a release.
    fn is_finished(&self) -> bool {
        // A request that has outlasted its session still refers to the link.
        let has_request = Rc::strong_count(&self.link) > 1;
        let has_work = has_request || self.link.has_unconfirmed_release.get();

        // While Redis hangs, each new client would wait for it before it uses its fallback.
        let has_fallback = self.link.key().store.has_fallback();
        self.link.has_said_goodbye.get() && !has_work && !has_fallback
    }
}

async fn disconnect(pooled: PooledClient) {
    if let Some(connected) = pooled.link.connected() {
        connected.client.clone().shutdown().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::Cli;
    use crate::args::Command;
    use clap::Parser;

    fn new_pool(url: &str) -> ClientPool {
        let cli = Cli::try_parse_from(["leasehold", "agent", "--url", url]).unwrap();
        let Command::Agent(args) = cli.command else {
            panic!("{:?}", cli.command)
        };
        ClientPool::new(args.store.to_options(), true)
    }

    fn hello(url: Option<&str>) -> HelloRequest {
        HelloRequest {
            url: url.map(String::from),
            pid: Some(7),
            ..HelloRequest::default()
        }
    }

    #[test]
    fn client_without_url_uses_agent_store() {
        let pool = new_pool("redis://h:1");

        let default = pool.key(&hello(None), Some(3)).unwrap();
        assert_eq!(
            (&*default.store.url().text(), default.pid),
            ("redis://h:1", Some(3))
        );
        let other = pool.key(&hello(Some("redis://h:2")), None).unwrap();
        assert_eq!(
            (&*other.store.url().text(), other.pid),
            ("redis://h:2", Some(7))
        );
    }

    #[test]
    fn all_processes_share_one_memory_store() {
        let pool = new_pool("memory:");

        for url in [None, Some("memory:")] {
            assert_eq!(
                pool.key(&hello(url), None).unwrap().store.url().text(),
                "memory:agent"
            );
        }
    }

    #[test]
    fn client_can_opt_out_of_agent_fallback() {
        let fallback = Some("postgres://h:3/a".to_owned());
        let store = StoreOptions {
            fallback,
            ..new_pool("redis://h:1").defaults
        };
        let pool = ClientPool::new(store, true);

        let default = pool.key(&hello(None), None).unwrap();
        assert_eq!(default.store.fallback().unwrap().text(), "postgres://h:3/a");
        let opted_out = HelloRequest {
            no_fallback: true,
            ..hello(None)
        };
        let opted_out = pool.key(&opted_out, None).unwrap();
        assert_eq!(
            (&*opted_out.store.url().text(), opted_out.store.fallback()),
            ("redis://h:1", None)
        );
    }

    #[test]
    fn sqlite_url_needs_absolute_path() {
        let pool = new_pool("redis://h:1");

        for url in ["sqlite:a.db", "SQLITE:a.db", " sqlite:a.db"] {
            assert!(pool.key(&hello(Some(url)), None).is_err(), "{url}");
        }
        assert!(pool.key(&hello(Some("sqlite:/tmp/a.db")), None).is_ok());
    }
}
