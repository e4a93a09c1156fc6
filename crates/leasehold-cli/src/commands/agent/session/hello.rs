//! The first request of a connection, which checks the protocol version and selects the store.

use crate::commands::agent::claims::ProcessClaims;
use crate::commands::agent::clients::ClientPool;
use crate::commands::agent::instance;
use crate::commands::agent::lines::{Outbox, RequestReader};
use crate::commands::agent::link::StoreLink;
use crate::commands::agent::requests::{AgentRequest, HelloRequest, VERSION};
use crate::commands::agent::responses::HelloResponse;
use leasehold::internal::OuterRuns;
use leasehold::{Error, ErrorKind};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::AsyncRead;
use tokio::time::timeout;

/// How long `hello` waits for the store so that it can report an invalid URL.
const URL_CHECK_TIMEOUT: Duration = Duration::from_millis(100);

/// What a `hello` has set up.
pub struct Handshake {
    /// The link to the client's store.
    pub link: Rc<StoreLink>,
    /// The claims that its process has in that store.
    pub process_claims: Rc<ProcessClaims>,
    pub waits: WaitSettings,
}

/// How a client's waits are explained.
pub struct WaitSettings {
    /// True if it has asked for warnings, and for the holder of a busy lock.
    pub gets_warnings: bool,
    /// The runs above its process.
    pub outer_runs: Option<Arc<OuterRuns>>,
}

/// Handles the first request.
pub async fn handshake(
    clients: &Rc<ClientPool>,
    input: &mut RequestReader<impl AsyncRead + Unpin>,
    outbox: &Outbox,
    pid: Option<i32>,
) -> Option<Handshake> {
    let (id, request) = input
        .next()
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

    let response = HelloResponse {
        version: VERSION,
        agent: env!("CARGO_PKG_VERSION"),
        pid: std::process::id(),
        default_store: clients.uses_default_store(&hello),
        instance: instance::id(),
        detach: !link.key().store.has_fallback(),
    };
    outbox.respond(id, response);

    let pid = pid.and_then(|pid| u32::try_from(pid).ok());
    let waits = WaitSettings {
        gets_warnings: hello.waits,
        outer_runs: pid.filter(|_| hello.waits).and_then(OuterRuns::of_process),
    };
    Some(Handshake {
        process_claims: clients.process_claims(link.key()),
        link,
        waits,
    })
}

async fn connect(
    clients: &Rc<ClientPool>,
    hello: &HelloRequest,
    pid: Option<i32>,
) -> Result<Rc<StoreLink>, Error> {
    // A client names the newest version that it speaks, so a higher one is no error.
    if hello.version < VERSION {
        return Err(Error::unsupported(format!(
            "hello must name a protocol version of {VERSION} or higher: upgrade the client"
        )));
    }

    let link = clients.check_out(clients.key(hello, pid)?);
    let error = if hello.credentials.is_some() {
        // The credentials follow in a later request.
        None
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
