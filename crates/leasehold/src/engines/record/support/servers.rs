//! The interchangeable servers that a URL lists.

use crate::error::{Error, ErrorKind};
use crate::net::dial;
use crate::net::hosts::RetryDelay;
use crate::runtime::Runtime;
use crate::url::settings::{self, decode};
use crate::url::{CredentialSource, Url};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use leasehold_core::Instant;
use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

/// How long a lookup or a handshake step may take on one of several servers before the next one is tried.
const STEP_TIMEOUT: Duration = Duration::from_secs(1);

/// The parts of `//USER:PASSWORD@HOST:PORT,HOST:PORT/PATH`.
#[derive(Debug)]
pub(crate) struct Servers {
    /// Each as `HOST:PORT`.
    pub(crate) hosts: Vec<String>,
    pub(crate) login: Login,
    /// Starts with a slash, or is empty.
    pub(crate) path: String,
    /// The server to try next. One that was used or has failed is not retried before the others.
    next: AtomicUsize,
}

/// The user and the password of a URL, and the source that replaces them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Login {
    user: Option<String>,
    password: Option<String>,
    pub(crate) source: CredentialSource,
}

impl Login {
    /// Returns the user and the password to log in with now, if there is a user.
    pub(crate) async fn current(&self) -> Option<(String, String)> {
        let (user, password) = match self.source.current().await {
            Some(fresh) => fresh.with_default_user(self.user.as_deref()),
            None => (self.user.clone(), self.password.clone()),
        };
        user.zip(password)
    }

    /// True if the URL has a user, or there is a provider.
    pub(crate) fn is_set(&self) -> bool {
        self.user.is_some() || self.source.is_set()
    }
}

impl Servers {
    /// `port` is the default port. Returns `None` if the URL has a different form.
    pub(crate) fn from_url(url: &Url, port: u16, source: CredentialSource) -> Option<Servers> {
        let (user, password) = match url.user_and_password() {
            Some((name, None)) if source.is_set() => (Some(decode(name)?), None),
            Some((name, password)) => (Some(decode(name)?), Some(decode(password?)?)),
            None => (None, None),
        };
        let login = Login {
            user,
            password,
            source,
        };

        let with_port = |host: &String| {
            let (name, explicit) = settings::host_and_port(host)?;
            let name = if name.is_empty() { "localhost" } else { name };
            Some(settings::format_address(name, explicit.unwrap_or(port)))
        };
        let hosts = url
            .hosts
            .iter()
            .map(with_port)
            .collect::<Option<Vec<String>>>()?;

        let path = url.path.trim_end_matches('/').to_owned();
        Some(Servers {
            hosts,
            login,
            path,
            next: AtomicUsize::new(0),
        })
    }

    /// Connects to the first server that responds. `open` receives one of the hosts, and its
    /// addresses. While lookups are pending, the servers that have failed are tried again, after at
    /// most `max_delay`.
    ///
    /// # Errors
    /// The last server's error, once each has failed. An error that all servers would return is
    /// returned at once.
    pub(crate) async fn open_first<'a, T, F>(
        &'a self,
        runtime: &Runtime,
        max_delay: Duration,
        open: impl Fn(&'a str, Vec<SocketAddr>) -> F,
    ) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let count = self.hosts.len();
        let first = self.next.load(Ordering::Relaxed);
        let mut queue: VecDeque<usize> = (first..first + count).map(|i| i % count).collect();
        let mut lookups = FuturesUnordered::new();
        let mut has_failed = vec![false; count];
        let mut retries = VecDeque::new();
        let mut delay = RetryDelay::up_to(max_delay);
        // The latest server's first lookup while it is pending, and the end of its step.
        let mut first_lookup: Option<(usize, Instant)> = None;

        loop {
            if let Some(index) = queue.pop_front() {
                self.next.store(index + 1, Ordering::Relaxed);
                lookups.push(self.resolve(runtime, index));
                if !has_failed[index] {
                    first_lookup = Some((index, runtime.now() + STEP_TIMEOUT));
                }
            }

            // A slow lookup continues, but holds up the next server or a retry for only one step.
            // An earlier retry of a silent server would delay a name that was about to resolve.
            let has_tried_all = queue.is_empty();
            let timeout = if has_tried_all {
                let step_left = first_lookup.map(|(_, end)| end.since(runtime.now()));
                delay.current().max(step_left.unwrap_or_default())
            } else {
                STEP_TIMEOUT
            };
            let Some(Some((index, addresses))) = Runtime::timeout(timeout, lookups.next()).await
            else {
                if has_tried_all && !retries.is_empty() {
                    queue.append(&mut retries);
                    delay.grow(runtime);
                }
                continue;
            };

            first_lookup.take_if(|(pending, _)| *pending == index);
            let host = &self.hosts[index];
            let opened = match addresses {
                Err(error) => Some(Err(dial::connect_error(host, error))),
                // There is no other server to try, so the short timeout would gain nothing.
                Ok(addresses) if count == 1 => Some(open(host, addresses).await),
                Ok(addresses) => {
                    dial::with_stall_timeout(runtime, STEP_TIMEOUT, open(host, addresses)).await
                }
            };
            let error = match opened {
                Some(Err(error)) if error.kind() == ErrorKind::Unavailable => error,
                Some(result) => return result,
                None => timeout_error(host),
            };

            has_failed[index] = true;
            if !has_failed.contains(&false) {
                return Err(error);
            }
            retries.push_back(index);
        }
    }

    async fn resolve(
        &self,
        runtime: &Runtime,
        index: usize,
    ) -> (usize, io::Result<Vec<SocketAddr>>) {
        let (name, port) = host_and_port(&self.hosts[index]);
        (index, dial::resolve(runtime, name, port).await)
    }
}

fn timeout_error(endpoint: &str) -> Error {
    dial::no_connection(endpoint, io::ErrorKind::TimedOut)
}

/// Splits an element of [`Servers::hosts`].
pub(crate) fn host_and_port(host: &str) -> (&str, u16) {
    let (name, port) = host.rsplit_once(':').unwrap_or((host, ""));
    (name.trim_matches(['[', ']']), port.parse().unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_get_default_port_and_login_is_decoded() {
        let parse = |url: &str| {
            Servers::from_url(&Url::parse(url).unwrap(), 7, CredentialSource::default())
        };
        let servers = parse("etcd://app:a%40b@h1,h2:8,[::1]/some/path/").unwrap();

        assert_eq!(servers.hosts, ["h1:7", "h2:8", "[::1]:7"]);
        assert_eq!(
            servers.login.user.zip(servers.login.password),
            Some(("app".into(), "a@b".into()))
        );
        assert_eq!(servers.path, "/some/path");
        assert_eq!(parse("etcd://").unwrap().hosts, ["localhost:7"]);
        assert!(parse("etcd://app@h").is_none() && parse("etcd://app:hunter2").is_none());
    }
}
