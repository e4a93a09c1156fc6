//! The first request of a connection, which selects the protocol version and the store.

use crate::commands::agent::answers::Greeting;
use crate::commands::agent::clients::StoreClients;
use crate::commands::agent::instance;
use crate::commands::agent::lines::{Outbox, RequestReader};
use crate::commands::agent::link::StoreLink;
use crate::commands::agent::requests::{AgentRequest, Hello, VERSION};
use leasehold::{Error, ErrorKind};
use std::rc::Rc;
use std::time::Duration;
use tokio::io::AsyncRead;
use tokio::time::timeout;

/// Since version 2, how long `hello` waits for the store so that it can report an invalid URL.
const FIRST_LOOK: Duration = Duration::from_millis(100);

/// Handles the first request. Returns the protocol version and the link to the client's store.
pub async fn begin(
    clients: &Rc<StoreClients>,
    input: &mut RequestReader<impl AsyncRead + Unpin>,
    outbox: &Outbox,
    pid: Option<i32>,
) -> Option<(u64, Rc<StoreLink>)> {
    let (id, request) = input.next(1).await?.map_err(|wrong| outbox.refuse(wrong)).ok()?;
    let AgentRequest::Hello(hello) = request else {
        outbox.fail(id, Error::config("the first request must be hello"));
        return None;
    };
    let store = connect(clients, &hello, pid).await.map_err(|error| outbox.fail(id, error)).ok()?;
    let version = hello.version.min(VERSION);
    let greeting = Greeting {
        version,
        agent: env!("CARGO_PKG_VERSION"),
        pid: (version > 1).then(std::process::id),
        default_store: version > 1 && clients.is_default(&hello),
        instance: instance::own().filter(|_| version > 1),
        detach: version > 1 && !store.key().store.has_fallback(),
    };
    outbox.answer(id, greeting);
    Some((version, store))
}

async fn connect(
    clients: &Rc<StoreClients>,
    hello: &Hello,
    pid: Option<i32>,
) -> Result<Rc<StoreLink>, Error> {
    if hello.version == 0 {
        return Err(Error::unsupported("hello must name a version of the messages, from 1 on"));
    }
    let store = clients.join(clients.key(hello, pid)?);
    let error = if hello.credentials.is_some() {
        // The credentials follow in a later request.
        None
    } else if hello.version == 1 {
        store.attempt().await.err()
    } else {
        let error = timeout(FIRST_LOOK, store.attempt()).await.ok().and_then(Result::err);
        error.filter(|error| error.kind() != ErrorKind::Unavailable)
    };
    let Some(error) = error else { return Ok(store) };
    clients.leave(store.key());
    Err(error)
}
