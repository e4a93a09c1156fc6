//! Logs in to a server, with TLS if the URL requires it, or prefers it and the server offers it.

use super::config::Target;
use super::{errors, greeting};
use crate::runtime::Unpoisoned;
use futures_util::{FutureExt, TryFutureExt};
use mysql_async::{Conn, Error as MyError, Opts, OptsBuilder, ServerError};
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::panic::AssertUnwindSafe;
use std::sync::Mutex;

/// The servers whose TLS is unusable, and that have refused this process's latest login without it.
///
/// A server counts each failed TLS handshake, and blocks the whole host after 100 without a
/// successful login.
static REFUSED_WITHOUT_TLS: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());

/// Connects to one address of `target`. If TLS is only preferred and fails, retries without it.
pub(super) async fn connect(
    target: &Target,
    options: &Opts,
    address: SocketAddr,
) -> Result<Conn, MyError> {
    let options = OptsBuilder::from_opts(options.clone()).resolved_ips(Some(vec![address.ip()]));
    if !target.prefers_tls {
        return log_in(options).await;
    }
    if REFUSED_WITHOUT_TLS.locked().contains(&target.endpoint) {
        return connect_in_plain_text(target, options).await;
    }

    let negotiated = greeting::negotiate_tls(options.clone(), address);
    match negotiated.and_then(log_in).await {
        Err(error) if errors::is_tls_unavailable(&error) => {
            match connect_in_plain_text(target, options).await {
                // A server that requires TLS may accept it at the next attempt.
                #[cfg(feature = "tls")]
                Err(_) if crate::net::tls::is_internal_error(&error) => Err(error),
                connected => connected,
            }
        }
        connected => connected,
    }
}

async fn connect_in_plain_text(target: &Target, options: OptsBuilder) -> Result<Conn, MyError> {
    let connected = log_in(options.ssl_opts(None)).await;

    let mut refused = REFUSED_WITHOUT_TLS.locked();
    match &connected {
        Err(error) if errors::is_refused_login(error) => refused.insert(target.endpoint.clone()),
        _ => refused.remove(&target.endpoint),
    };
    connected
}

/// The driver panics if the plugin `parsec` gets no password. That counts as a rejected login, so
/// that the client does not retry it.
pub(super) async fn log_in(options: OptsBuilder) -> Result<Conn, MyError> {
    let options = Opts::from(options);
    if options.pass().is_some_and(|password| !password.is_empty()) {
        return Conn::new(options).await;
    }

    let login = AssertUnwindSafe(Conn::new(options)).catch_unwind().await;
    login.unwrap_or_else(|_| {
        Err(MyError::Server(ServerError {
            code: 1045,
            message: "the user's authentication plugin requires a password".to_owned(),
            state: "28000".to_owned(),
        }))
    })
}
