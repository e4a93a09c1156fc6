//! Credentials separate from the URL, and the provider that refreshes them.
//!
//! The *provider* is the application's callback from `ClientBuilder::credentials`. Before each new
//! connection, an engine asks its `CredentialSource`, which calls the provider on a separate thread
//! and falls back to the last good result. The methods on `Url` extract the credentials from a URL
//! that differs from the client's own only in them.

use super::parts::{Url, UrlOption};
use crate::error::{Error, ErrorCause, ErrorKind};
use crate::runtime::{Runtime, Unpoisoned};
use leasehold_core::Instant;
use percent_encoding::percent_decode_str;
use std::error::Error as StdError;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use std::{fmt, io};
use tokio::sync::watch;

/// The user and the password for a new connection to a store. `Debug` shows neither.
///
/// See [`ClientBuilder::credentials`](crate::ClientBuilder::credentials).
#[derive(Clone, PartialEq, Eq)]
pub struct Credentials {
    /// `None` keeps the user of the URL. Empty for the store's default user.
    pub(crate) user: Option<String>,
    pub(crate) password: Option<Vec<u8>>,
    /// The credentials for Redis Sentinels. `None` keeps those of the URL.
    pub(crate) sentinel: Option<Box<Credentials>>,
}

impl Credentials {
    /// A password or token, without percent-encoding, for the user that the URL names.
    pub fn password(password: impl Into<String>) -> Credentials {
        Credentials {
            user: None,
            password: Some(password.into().into()),
            sentinel: None,
        }
    }

    /// Also replaces the user.
    #[must_use]
    pub fn user(self, user: impl Into<String>) -> Credentials {
        Credentials {
            user: Some(user.into()),
            ..self
        }
    }

    /// Returns the user and the password as text. `user` applies unless these credentials replace
    /// it.
    pub(crate) fn with_default_user(&self, user: Option<&str>) -> (Option<String>, Option<String>) {
        let user = self
            .user
            .as_deref()
            .or(user)
            .filter(|user| !user.is_empty());
        let password = self.password.as_deref().map(String::from_utf8_lossy);
        (user.map(str::to_owned), password.map(Into::into))
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials").finish_non_exhaustive()
    }
}

impl Url {
    /// Returns the credentials in this URL, provided that they are its only difference from
    /// `original`. `None` if it names another store, or has other TLS settings or options.
    ///
    /// # Examples
    /// ```
    /// use leasehold::url::Url;
    ///
    /// let original = Url::parse("rediss://app:old@cache")?;
    /// assert!(Url::parse("rediss://app:new@cache:6379")?.credentials_for(&original).is_some());
    /// assert!(Url::parse("redis://app:new@cache")?.credentials_for(&original).is_none());
    /// # Ok::<(), leasehold::Error>(())
    /// ```
    pub fn credentials_for(&self, original: &Url) -> Option<Credentials> {
        let is_same = self.settings() == original.settings()
            && self.database_of_user() == original.database_of_user();
        is_same.then(|| self.credentials())
    }

    /// Returns everything but the credentials, in canonical form: the address and the sorted options.
    fn settings(&self) -> (String, Vec<String>) {
        let mut url = self.without_secrets();
        let mut options: Vec<String> = url.options().map(UrlOption::to_string).collect();
        options.sort();

        url.options.clear();
        (url.with_defaults().text(), options)
    }

    fn credentials(&self) -> Credentials {
        // Only the options of a Redis socket URL are form-encoded.
        let plus = if self.is_redis_socket() { " " } else { "+" };
        let option = |name: &str| Some(decode(&self.option(name)?.replace('+', plus)));

        let text = |bytes: Vec<u8>| String::from_utf8_lossy(&bytes).into_owned();
        let (user, password) = self.user_and_password().unwrap_or_default();
        let user_option = option("user").or_else(|| option("username"));
        let sentinel = Credentials {
            user: Some(text(option("sentinel_user").unwrap_or_default())),
            password: option("sentinel_password"),
            sentinel: None,
        };
        Credentials {
            user: Some(text(user_option.unwrap_or_else(|| decode(user)))),
            password: password.map(decode).or_else(|| option("password")),
            sentinel: Some(Box::new(sentinel)),
        }
    }
}

fn decode(text: &str) -> Vec<u8> {
    percent_decode_str(text).collect()
}

/// The application's callback that returns credentials.
pub(crate) type Provider =
    Arc<dyn Fn() -> Result<Credentials, Box<dyn StdError + Send + Sync>> + Send + Sync>;

/// How long the first connection waits for the provider.
const FIRST_CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a later connection waits for the provider. It is short, since leases keep running
/// during a reconnect. If the provider is slower, a later attempt uses its result.
const REFRESH_TIMEOUT: Duration = Duration::from_millis(500);

/// Connections that are opened within this time share one call.
const CACHE_TTL: Duration = Duration::from_millis(250);

/// How long rejected credentials count as an outage: a store may change a password before the
/// provider has the new one.
const ROTATION_TIMEOUT: Duration = Duration::from_secs(30);

/// Supplies the credentials for each new connection. By default, those of the URL apply.
#[derive(Clone, Default)]
pub(crate) struct CredentialSource(Option<Arc<ProviderCalls>>);

struct ProviderCalls {
    provider: Provider,
    runtime: Runtime,
    state: Mutex<ProviderState>,
}

#[derive(Default)]
struct ProviderState {
    last: Option<Credentials>,
    /// The error of the last call, if it failed.
    failure: Option<Error>,
    returned_at: Option<Instant>,
    /// Closes when the last call has returned.
    call: Option<watch::Receiver<()>>,
    has_connected: bool,
    rejected_since: Option<Instant>,
}

impl CredentialSource {
    /// Calls the provider for the first time.
    ///
    /// # Errors
    /// Unavailable, if it fails or takes too long.
    pub(crate) async fn start(provider: Provider, runtime: &Runtime) -> Result<Self, Error> {
        let calls = Arc::new(ProviderCalls {
            provider,
            runtime: runtime.clone(),
            state: Mutex::default(),
        });
        if calls.refresh(FIRST_CALL_TIMEOUT).await.is_some() {
            return Ok(CredentialSource(Some(calls)));
        }

        let timed_out = || Error::unavailable("the credential provider did not return within 10 s");
        let failure = calls.state.locked().failure.take();
        Err(failure.unwrap_or_else(timed_out))
    }

    pub(crate) fn mark_connected(&self) {
        self.0
            .iter()
            .for_each(|calls| calls.state.locked().has_connected = true);
    }

    /// True if there is a provider.
    pub(crate) fn is_set(&self) -> bool {
        self.0.is_some()
    }

    /// Returns the credentials for a new connection; `None` if those of the URL apply.
    pub(crate) async fn current(&self) -> Option<Credentials> {
        self.0.as_ref()?.refresh(REFRESH_TIMEOUT).await
    }

    /// Records the result of a login. Once the client has connected, rejections count as an outage
    /// for `ROTATION_TIMEOUT`, so that waiters survive a change of the password.
    pub(crate) fn on_login<T>(&self, login: Result<T, Error>) -> Result<T, Error> {
        let Some(calls) = &self.0 else { return login };
        let now = calls.runtime.now();
        let mut state = calls.state.locked();

        match login {
            Err(error) if error.kind() == ErrorKind::Permission && state.has_connected => {
                let in_grace =
                    now.since(*state.rejected_since.get_or_insert(now)) < ROTATION_TIMEOUT;
                let kind = if in_grace {
                    ErrorKind::Unavailable
                } else {
                    ErrorKind::Permission
                };

                // The user lacks a privilege. No text may follow the SQL that grants it.
                if error.has_fix_sql() {
                    return Err(error.with_kind(kind));
                }

                let message = match &state.failure {
                    Some(failure) => format!("{error}, and {failure:?}"),
                    None => format!("{error}: supply new credentials"),
                };
                Err(Error::new(kind, message)
                    .with_cause(ErrorCause::Credentials)
                    .with_causes_of([&error]))
            }
            Ok(session) => {
                state.rejected_since = None;
                Ok(session)
            }
            other => other,
        }
    }
}

impl fmt::Debug for CredentialSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CredentialSource").finish_non_exhaustive()
    }
}

impl ProviderCalls {
    /// Waits up to `timeout` for the provider, and returns the last good credentials.
    async fn refresh(self: &Arc<Self>, timeout: Duration) -> Option<Credentials> {
        if let Some(mut call) = self.start_call() {
            // The wait runs on the client's own runtime, since the caller's may have no timers.
            self.runtime
                .spawn_with_output(async move { Runtime::timeout(timeout, call.changed()).await })
                .await;
        }
        self.state.locked().last.clone()
    }

    /// Returns the running call, or starts one. `None` if the last result is fresh.
    fn start_call(self: &Arc<Self>) -> Option<watch::Receiver<()>> {
        let mut state = self.state.locked();
        if state
            .returned_at
            .is_some_and(|at| self.runtime.now().since(at) < CACHE_TTL)
        {
            return None;
        }

        // A slow provider is never called twice at once. The channel closes when its call returns.
        if state
            .call
            .as_ref()
            .is_none_or(|call| call.has_changed().is_err())
        {
            let (running, call) = watch::channel(());
            let calls = Arc::clone(self);
            state.call = Some(call);
            // User code never runs on the driver's thread.
            let started = Runtime::thread("leasehold-credentials", move || {
                calls.call_provider();
                drop(running);
            });
            state.failure = started.err().map(provider_error).or(state.failure.take());
        }

        state.call.clone()
    }

    fn call_provider(&self) {
        let result = (self.provider)();

        let mut state = self.state.locked();
        state.returned_at = Some(self.runtime.now());
        match result {
            Ok(credentials) => {
                state.last = Some(credentials);
                state.failure = None;
            }
            Err(error) => state.failure = Some(provider_error(io::Error::other(error))),
        }
    }
}

fn provider_error(cause: io::Error) -> Error {
    Error::unavailable("the credential provider has failed").caused_by(cause)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::url::tests::parse;
    use std::sync::mpsc::channel;

    #[test]
    fn only_credentials_of_url_may_change() {
        let password = |old: &str, new: &str| {
            let fresh = parse(new).credentials_for(&parse(old))?;
            Some(String::from_utf8(fresh.password.unwrap_or_default()).unwrap())
        };

        for (old, new, expected) in [
            ("redis://u:a@h", "redis://v:b%40@h:6379/0", "b@"),
            (
                "rediss://:a@h?ca=x&prefix=y",
                "rediss://:b@h?prefix=y&ca=x",
                "b",
            ),
            (
                "postgres://h/d?password=a@b",
                "postgres://h/d?password=c@d+",
                "c@d+",
            ),
            (
                "redis+unix:///s?password=a",
                "redis+unix:///s?password=b+c",
                "b c",
            ),
        ] {
            assert_eq!(password(old, new).as_deref(), Some(expected), "{new}");
        }

        for (old, new) in [
            ("redis://:a@h", "redis://:b@other"),
            ("redis://:a@h", "redis://:b@h/1"),
            ("redis://:a@h", "redis://:b@h?prefix=x"),
            ("rediss://:a@h", "redis://:b@h"),
            ("rediss://:a@h", "rediss://:b@h?ssl_cert_reqs=none"),
            ("rediss://:a@h", "rediss://:b@h#insecure"),
            ("postgres://h/d?sslmode=require", "postgres://h/d"),
            (
                "postgres://one/d?password=a@b",
                "postgres://two/d?password=a@b",
            ),
            ("postgres://one:a@h", "postgres://two:b@h"),
            ("redis://u:a@h", "redis://u:truncated"),
        ] {
            assert_eq!(password(old, new), None, "{new}");
        }
    }

    #[tokio::test]
    async fn failing_provider_keeps_last_credentials() {
        let (sender, receiver) = channel::<Result<&str, &str>>();
        let receiver = Mutex::new(receiver);
        let provider: Provider =
            Arc::new(move || Ok(Credentials::password(receiver.lock().unwrap().recv()??)));
        let runtime = Runtime::with_thread("credentials").unwrap();
        sender.send(Ok("one")).unwrap();
        let source = CredentialSource::start(provider, &runtime).await.unwrap();
        let rejection = || {
            source
                .on_login::<()>(Err(Error::permission("refused")))
                .unwrap_err()
        };
        assert_eq!(rejection().kind(), ErrorKind::Permission);
        source.mark_connected();

        tokio::time::sleep(CACHE_TTL).await;
        assert_eq!(source.current().await, Some(Credentials::password("one")));
        sender.send(Err("the vault is sealed")).unwrap();
        while !rejection().to_string().contains("the vault is sealed") {
            assert_eq!(source.current().await, Some(Credentials::password("one")));
        }
        assert_eq!(rejection().kind(), ErrorKind::Unavailable);
        sender.send(Ok("two")).unwrap();
        while source.current().await != Some(Credentials::password("two")) {
            tokio::time::sleep(CACHE_TTL).await;
        }
    }
}
