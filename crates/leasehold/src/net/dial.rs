//! Connects to hosts with several addresses, some of which may not respond.

use crate::error::{Error, ErrorCause};
use crate::runtime::{ClientLookups, Runtime, lookup};
use futures_util::StreamExt;
use futures_util::future::{Either, select};
use futures_util::stream::FuturesUnordered;
use rustix::fd::AsFd;
use rustix::net::sockopt;
use std::error::Error as StdError;
use std::future::poll_fn;
use std::io;
use std::iter::successors;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::ops::ControlFlow;
use std::path::Path;
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;
use tokio::net::TcpStream;

/// How long an attempt may take before the next one starts in parallel.
const ATTEMPT_DELAY: Duration = Duration::from_millis(250);

/// The total timeout for connecting, even if it makes steady progress.
pub(crate) const MAX_CONNECT_DURATION: Duration = Duration::from_secs(30);

/// How long a connection is idle before the first TCP keepalive probe. Load balancers silently drop
/// connections that are idle for a few minutes.
const KEEPALIVE_DELAY: Duration = Duration::from_secs(10);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);
const KEEPALIVE_PROBES: u32 = 3;

/// How long the system retransmits unacknowledged data before it drops the connection. This also
/// applies after the socket was closed or its process was killed, so that an abandoned claim cannot
/// reach the store when a partition heals. Only Linux has the option. The server never learns of
/// such a drop, so clients also ask a database to end silent sessions.
pub(crate) const RETRANSMISSION_TIMEOUT: Duration = Duration::from_secs(3);

/// How long an attempt waits for a lookup. The rest of [`MAX_CONNECT_DURATION`] is for the server.
pub(crate) const LOOKUP_TIMEOUT: Duration = Duration::from_secs(25);

/// Shorter than every timeout that is passed to [`with_stall_timeout`].
const PROGRESS_INTERVAL: Duration = Duration::from_millis(250);

/// Resolves `host`, and keeps the system's order of addresses. A slow lookup is no stalled
/// connection, so this wakes its task regularly, which [`with_stall_timeout`] counts as progress.
///
/// # Errors
/// `NotFound` if the lookup fails or times out, which distinguishes it from a server that is down.
pub(crate) async fn resolve(
    runtime: &Runtime,
    host: &str,
    port: u16,
) -> io::Result<Vec<SocketAddr>> {
    let with_port = |mut addresses: Vec<SocketAddr>| {
        for address in &mut addresses {
            address.set_port(port);
        }
        addresses
    };
    if let Some(addresses) = fixed_addresses(host) {
        return Ok(with_port(addresses));
    }

    let lookup = runtime.lookups().join(host)?;
    let mut found = pin!(lookup.addresses());
    for _ in 0..LOOKUP_TIMEOUT.as_millis() / PROGRESS_INTERVAL.as_millis() {
        let tick = pin!(runtime.sleep_anywhere(PROGRESS_INTERVAL));
        if let Either::Left((addresses, _)) = select(&mut found, tick).await {
            return addresses.map(with_port);
        }
        lookup.start_rival_if_due();
    }

    Err(io::Error::new(
        io::ErrorKind::NotFound,
        lookup::describe_delay(host),
    ))
}

/// Like [`resolve`], but without a timeout, and with the port 0. A slow lookup gets its rival only
/// from the next call.
pub(super) async fn addresses_of(
    lookups: &ClientLookups,
    host: &str,
) -> io::Result<Vec<SocketAddr>> {
    match fixed_addresses(host) {
        Some(addresses) => Ok(addresses),
        None => lookups.join(host)?.addresses().await,
    }
}

/// Returns the addresses of a host that needs no lookup, with the port 0.
fn fixed_addresses(host: &str) -> Option<Vec<SocketAddr>> {
    if let Ok(address) = host.parse::<IpAddr>() {
        return Some(vec![(address, 0).into()]);
    }

    // Without `/etc/hosts`, as in an empty container image, musl would wait for a name server.
    if host.eq_ignore_ascii_case("localhost") && !Path::new("/etc/hosts").exists() {
        return Some(vec![
            (Ipv4Addr::LOCALHOST, 0).into(),
            (Ipv6Addr::LOCALHOST, 0).into(),
        ]);
    }

    None
}

/// Connects to one address.
pub(crate) async fn connect(address: SocketAddr) -> io::Result<TcpStream> {
    let socket = TcpStream::connect(address).await?;
    socket.set_nodelay(true)?;
    set_keepalive(&socket)?;
    limit_retransmissions(&socket);
    Ok(socket)
}

/// Keeps an idle connection alive, and closes it soon after the peer is gone.
fn set_keepalive(socket: &TcpStream) -> io::Result<()> {
    sockopt::set_socket_keepalive(socket, true)?;
    // Errors are ignored, since some systems do not let these timings be changed.
    let _ = sockopt::set_tcp_keepidle(socket, KEEPALIVE_DELAY);
    let _ = sockopt::set_tcp_keepintvl(socket, KEEPALIVE_INTERVAL);
    let _ = sockopt::set_tcp_keepcnt(socket, KEEPALIVE_PROBES);
    Ok(())
}

/// Applies [`RETRANSMISSION_TIMEOUT`] to a TCP socket, where the system has the option.
pub(crate) fn limit_retransmissions(socket: impl AsFd) {
    // Sandboxes such as gVisor may reject it.
    #[cfg(target_os = "linux")]
    let _ = sockopt::set_tcp_user_timeout(socket, RETRANSMISSION_TIMEOUT.as_millis() as u32);
    #[cfg(not(target_os = "linux"))]
    let _ = (socket, RETRANSMISSION_TIMEOUT);
}

/// Returns the error for a failed connection. An `address` that begins with `/` is a Unix socket.
pub(crate) fn no_connection(address: &str, cause: io::ErrorKind) -> Error {
    let reason = match cause {
        io::ErrorKind::ConnectionRefused => ": no server listens there",
        io::ErrorKind::NotFound if address.starts_with('/') => ": the socket does not exist",
        io::ErrorKind::NotFound => ": the host name cannot be resolved",
        io::ErrorKind::TimedOut => ": it does not answer",
        _ => "",
    };
    Error::unavailable(format!("no connection to {address}{reason}"))
        .with_cause(ErrorCause::Disconnected)
}

/// Like [`no_connection`], but attaches the cause.
pub(crate) fn connect_error(address: &str, cause: io::Error) -> Error {
    no_connection(address, cause.kind()).caused_by(cause)
}

/// Returns the innermost cause of a driver's error, with its I/O error kind. The outer layers only
/// repeat its text, or show Rust type names.
pub(crate) fn root_cause(error: &(dyn StdError + 'static)) -> io::Error {
    let causes = || successors(Some(error), |&cause| cause.source());
    let io_errors = || causes().filter_map(|cause| cause.downcast_ref::<io::Error>());

    // The errno is more specific than the kind: "too many open files" has no kind of its own.
    if let Some(errno) = io_errors().find_map(io::Error::raw_os_error) {
        return io::Error::from_raw_os_error(errno);
    }

    let kind = io_errors().next().map(io::Error::kind);
    let text = causes()
        .last()
        .map(|cause| cause.to_string())
        .unwrap_or_default();
    io::Error::new(kind.unwrap_or(io::ErrorKind::Other), text)
}

/// An error and all its causes. `source` alone skips an error that an `io::Error` wraps.
pub(crate) fn causes<'a>(
    error: &'a (dyn StdError + 'static),
) -> impl Iterator<Item = &'a (dyn StdError + 'static)> {
    successors(Some(error), |&cause| {
        let wrapped = cause
            .downcast_ref::<io::Error>()
            .and_then(io::Error::get_ref);
        wrapped.map(|inner| inner as _).or_else(|| cause.source())
    })
}

/// Awaits a connection attempt. Returns `None` once it has made no progress for `step_timeout`.
/// Must run on the driver's thread.
///
/// A handshake takes many round trips, so a single timeout would either rule out a distant store or
/// be slow to detect a dead one. Any wake-up of `attempt` counts as progress.
/// That needs no support from the stores' drivers. A dead store must be detected quickly, since a
/// holder must reconnect within its lease.
pub(crate) async fn with_stall_timeout<F: Future>(
    runtime: &Runtime,
    step_timeout: Duration,
    attempt: F,
) -> Option<F::Output> {
    let mut attempt = pin!(attempt);
    let deadline = runtime.now() + MAX_CONNECT_DURATION;

    while runtime.now() < deadline {
        let mut stalled = pin!(runtime.sleep(step_timeout));
        let mut is_woken = false;
        let step = poll_fn(|context| {
            if let Poll::Ready(output) = attempt.as_mut().poll(context) {
                return Poll::Ready(ControlFlow::Break(Some(output)));
            }
            if stalled.as_mut().poll(context).is_ready() {
                return Poll::Ready(ControlFlow::Break(None));
            }

            // The first poll starts this step. A second one means that the task was woken.
            if std::mem::replace(&mut is_woken, true) {
                Poll::Ready(ControlFlow::Continue(()))
            } else {
                Poll::Pending
            }
        });

        if let ControlFlow::Break(output) = step.await {
            return output;
        }
    }

    None
}

/// Returns the first success of several attempts, or `None` if there are no attempts. Each starts
/// once the previous one has failed or has taken 250 ms.
///
/// # Errors
/// The error of the attempt that failed last.
pub(crate) async fn first_success<T, E, F>(
    runtime: &Runtime,
    attempts: impl IntoIterator<Item = F>,
) -> Option<Result<T, E>>
where
    F: Future<Output = Result<T, E>>,
{
    let mut pending = attempts.into_iter().peekable();
    let mut running = FuturesUnordered::new();
    let mut last_error = None;

    loop {
        running.extend(pending.next());
        let result = if pending.peek().is_none() {
            running.next().await
        } else {
            match select(running.next(), pin!(runtime.sleep_anywhere(ATTEMPT_DELAY))).await {
                Either::Left((result, _)) => result,
                Either::Right(_) => continue,
            }
        };

        match result {
            Some(Err(error)) => last_error = Some(Err(error)),
            Some(success) => return Some(success),
            None => return last_error,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::{Ready, ready};
    use tokio::net::{TcpListener, TcpSocket};

    /// Returns a listener that ignores connections because its backlog is full, and the backlog.
    async fn silent_listener() -> (TcpListener, Vec<TcpStream>) {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let listener = socket.listen(0).unwrap();
        let mut queue = Vec::new();
        loop {
            let connecting = TcpStream::connect(listener.local_addr().unwrap());
            match Runtime::timeout(Duration::from_millis(100), connecting).await {
                Some(connected) => queue.push(connected.unwrap()),
                None => return (listener, queue),
            }
        }
    }

    #[test]
    fn root_cause_keeps_io_error_kind() {
        let refused = io::Error::new(io::ErrorKind::ConnectionRefused, "refused");
        let cause = root_cause(&crate::Error::unavailable("a driver's words").caused_by(refused));
        assert_eq!(
            (cause.kind(), &*cause.to_string()),
            (io::ErrorKind::ConnectionRefused, "refused")
        );
        let no_files = io::Error::from_raw_os_error(24);
        let cause = root_cause(&crate::Error::unavailable("a driver's words").caused_by(no_files));
        assert_eq!(cause.raw_os_error(), Some(24));
    }

    #[tokio::test(start_paused = true)]
    async fn slow_handshake_succeeds_and_stalled_one_times_out() {
        let runtime = Runtime::with_thread("dial").unwrap();
        let second = Duration::from_secs(1);
        let handshake = async |steps: &[u32]| {
            for seconds in steps {
                runtime.sleep(second * *seconds).await;
            }
        };

        assert!(
            with_stall_timeout(&runtime, second * 2, handshake(&[1; 20]))
                .await
                .is_some()
        );
        assert!(
            with_stall_timeout(&runtime, second * 2, handshake(&[1, 3, 1]))
                .await
                .is_none()
        );
    }

    #[tokio::test]
    async fn silent_address_does_not_block_next_one() {
        let runtime = Runtime::with_thread("dial").unwrap();
        let (silent, _queue) = silent_listener().await;
        let server = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addresses = [&silent, &server].map(|listener| listener.local_addr().unwrap());
        let connected = first_success(&runtime, addresses.map(connect))
            .await
            .unwrap()
            .unwrap();
        assert_eq!(connected.peer_addr().unwrap(), addresses[1]);
        assert!(
            sockopt::socket_keepalive(&connected).unwrap(),
            "idle connections are dropped"
        );
        #[cfg(target_os = "linux")]
        assert_eq!(sockopt::tcp_user_timeout(&connected), Ok(3000));
    }

    #[tokio::test]
    async fn failure_starts_next_attempt_and_last_error_wins() {
        let runtime = Runtime::with_thread("dial").unwrap();
        // Its timers never fire, so the attempt delay never elapses.
        runtime.stop();

        let attempts = [Err("first"), Err("last")].map(ready);

        assert_eq!(
            first_success::<(), _, _>(&runtime, attempts).await,
            Some(Err("last"))
        );
        assert_eq!(
            first_success(&runtime, [Err("first"), Ok(7)].map(ready)).await,
            Some(Ok(7))
        );
        assert_eq!(
            first_success(&runtime, Vec::<Ready<Result<(), ()>>>::new()).await,
            None
        );
    }
}
