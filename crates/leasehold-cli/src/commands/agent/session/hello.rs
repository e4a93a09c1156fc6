//! The first request of a connection, which selects the protocol version and the store.

use crate::commands::agent::clients::ClientPool;
use crate::commands::agent::instance;
use crate::commands::agent::lines::{Outbox, RequestReader};
use crate::commands::agent::link::StoreLink;
use crate::commands::agent::requests::{AgentRequest, HelloRequest, VERSION};
use crate::commands::agent::responses::HelloResponse;
use leasehold::{Error, ErrorKind};
use std::rc::Rc;
use std::time::Duration;
use tokio::io::AsyncRead;
use tokio::time::timeout;

/// Since version 2, how long `hello` waits for the store so that it can report an invalid URL.
const URL_CHECK_TIMEOUT: Duration = Duration::from_millis(100);

/// Handles the first request. Returns the protocol version and the link to the client's store.
pub async fn handshake(
    clients: &Rc<ClientPool>,
    input: &mut RequestReader<impl AsyncRead + Unpin>,
    outbox: &Outbox,
    pid: Option<i32>,
) -> Option<(u64, Rc<StoreLink>)> {
    // No version is agreed yet, so the line is parsed as version 1.
    let (id, request) = input
        .next(1)
        .await?
        .map_err(|error| outbox.reject(error))
        .ok()?;
    let AgentRequest::Hello(hello) = request else {
        outbox.fail(id, Error::config("the first request must be hello"));
        return None;
    };

    let link = connect(clients, &hello, pid)
        .await
        .map_err(|error| outbox.fail(id, error))
        .ok()?;

    let version = hello.version.min(VERSION);
    let response = HelloResponse {
        version,
        agent: env!("CARGO_PKG_VERSION"),
        pid: (version > 1).then(std::process::id),
        default_store: version > 1 && clients.uses_default_store(&hello),
        instance: if version > 1 { instance::id() } else { None },
        detach: version > 1 && !link.key().store.has_fallback(),
    };
    outbox.respond(id, response);

    Some((version, link))
}

async fn connect(
    clients: &Rc<ClientPool>,
    hello: &HelloRequest,
    pid: Option<i32>,
) -> Result<Rc<StoreLink>, Error> {
    if hello.version == 0 {
        return Err(Error::unsupported(
            "hello must name a protocol version of 1 or higher",
        ));
    }

    let link = clients.check_out(clients.key(hello, pid)?);
    let error = if hello.credentials.is_some() {
        // The credentials follow in a later request.
        None
    } else if hello.version == 1 {
        // Version 1 connects in `hello`, which fails while the store is down.
        link.try_connect().await.err()
    } else {
        let error = timeout(URL_CHECK_TIMEOUT, link.try_connect())
            .await
            .ok()
            .and_then(Result::err);

        // An outage is no reason to reject the session: later requests connect again.
        error.filter(|error| error.kind() != ErrorKind::Unavailable)
    };

    // No session follows an error, so nothing else would check the link in.
    let Some(error) = error else { return Ok(link) };
    clients.check_in(link.key());
    Err(error)
}
