//! The hooks through which a simulator replaces clock, threads, randomness and network.
//!
//! Only builds with the feature `_simulation` have it, and it affects only the threads that
//! [`install`] a simulator.
//!
//! Each hook then costs one read of a thread-local variable. A `cfg` flag instead of a feature
//! would need a second build of every dependency in CI.

use leasehold_core::{ClaimId, Instant, Verb};
use std::cell::Cell;
use std::io;
use std::pin::Pin;
use std::time::Duration;
use tokio::io::DuplexStream;
use tokio::sync::mpsc::UnboundedReceiver;

/// A boxed future.
pub type Boxed<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// A simulated environment. Each method applies to the simulated process whose task is running.
pub trait Simulator: Sync {
    /// The monotonic clock.
    fn now(&self) -> Instant;
    /// The wall clock, in microseconds since 1970.
    fn wall_micros(&self) -> u64;
    /// 64 seeded random bits.
    fn random(&self) -> u64;
    /// Completes after `duration` on the monotonic clock.
    fn sleep(&self, duration: Duration) -> Boxed<()>;
    /// Returns a new id for a thread or a connection pool.
    fn new_id(&self) -> u64;
    /// The thread of the running task.
    fn current_thread(&self) -> u64;
    /// Runs a task on a thread.
    fn spawn(&self, thread: u64, task: Boxed<()>);
    /// Drops the tasks of a thread.
    fn stop(&self, thread: u64);
    /// Opens a TCP connection to a host.
    fn connect(&self, host: &str) -> Boxed<io::Result<DuplexStream>>;
    /// Sends a request over a connection pool.
    fn send(&self, pool: u64, request: NetworkRequest) -> Boxed<io::Result<NetworkResponse>>;
    /// Learns of a request that the driver is about to send, so that a fault can be aimed at it.
    fn on_request(&self, lock: &str, claim: ClaimId, verb: Verb);
}

/// A request to a simulated store, in the form of HTTP.
#[derive(Clone, Debug, Default)]
pub struct NetworkRequest {
    /// The HTTP method.
    pub method: String,
    /// The URL, or the name of a remote procedure.
    pub target: String,
    /// The headers, with lower-case names.
    pub headers: Vec<(String, String)>,
    /// The payload.
    pub body: Vec<u8>,
}

/// The response of a simulated store.
#[derive(Debug, Default)]
pub struct NetworkResponse {
    /// The HTTP status.
    pub status: u16,
    /// The headers, with lower-case names.
    pub headers: Vec<(&'static str, String)>,
    /// The payload.
    pub body: Vec<u8>,
    /// The messages that follow, if the request subscribes to any.
    pub stream: Option<UnboundedReceiver<Vec<u8>>>,
}

thread_local! {
    static SIMULATOR: Cell<Option<&'static dyn Simulator>> = const { Cell::new(None) };
}

/// Makes all clients that the calling thread creates from now on run in `simulator`.
pub fn install(simulator: Option<&'static dyn Simulator>) {
    SIMULATOR.set(simulator);
}

/// The simulator of the calling thread.
pub(crate) fn current() -> Option<&'static dyn Simulator> {
    SIMULATOR.get()
}

/// Connections to a simulated store. The first request of a pool pays for the handshake.
#[derive(Clone, Copy)]
pub(crate) struct SimulatedPool {
    simulator: &'static dyn Simulator,
    id: u64,
}

impl SimulatedPool {
    /// `None` outside of a simulation.
    pub(crate) fn new() -> Option<SimulatedPool> {
        current().map(|simulator| SimulatedPool {
            simulator,
            id: simulator.new_id(),
        })
    }

    pub(crate) fn send(self, request: NetworkRequest) -> Boxed<io::Result<NetworkResponse>> {
        self.simulator.send(self.id, request)
    }

    /// Calls a remote procedure.
    pub(crate) fn call(self, target: &str, body: Vec<u8>) -> Boxed<io::Result<NetworkResponse>> {
        let method = "POST".to_owned();
        let target = target.to_owned();
        self.send(NetworkRequest {
            method,
            target,
            headers: Vec::new(),
            body,
        })
    }
}
