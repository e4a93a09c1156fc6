//! Runs the tasks of all simulated processes on one thread, in virtual time.
//!
//! *True* time is the simulation's own clock, from which the clock of a host may drift.
//!
//! Time stands still while any task is ready, and then jumps to the next timer. A *process* is one
//! host's client, which can be paused or crash. A *thread* is only a label on tasks, by which the
//! library stops them together. `VirtualRuntime` gives the library its clock, tasks and network.
//!
//! A scenario's seed decides the order of tasks, so each run repeats
//! exactly.
//!
//! Tokio's paused clock would not do: it is one clock for all tasks, in steps of a millisecond.
//! Outside of `runtime`, the library uses only Tokio's synchronization primitives, which work on
//! any executor.

use crate::random::Random;
use leasehold::Instant;
use leasehold::simulation::{Boxed, NetworkRequest, NetworkResponse, Simulator};
use leasehold_core::{ClaimId, Verb};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;
use tokio::io::DuplexStream;

/// The stores' wall clock at the start of a scenario, since the Unix epoch.
pub(crate) const START_TIME: Duration = Duration::from_millis(1_800_000_000_377);

const MAX_POLLS_PER_INSTANT: u32 = 1_000_000;

/// The clocks of a client's host.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct HostClock {
    /// The monotonic clock's reading at the start of the scenario.
    pub uptime: Duration,
    /// How much faster the clock runs than the store's, in parts per million.
    pub drift_ppm: i64,
    /// How far the wall clock is ahead, in seconds.
    pub wall_offset_s: i64,
}

impl HostClock {
    fn reading_at(self, now: Duration) -> Instant {
        let elapsed = now.as_nanos() * (1_000_000 + self.drift_ppm) as u128 / 1_000_000;
        Instant::from_nanos(elapsed as u64) + self.uptime
    }

    /// Converts a duration on this clock to true time, rounding up.
    fn true_duration(self, duration: Duration) -> Duration {
        // This division and that of `reading_at` both round down. The extra 2 ns make up for that,
        // so a timer never fires before the host's clock shows its deadline.
        let nanos = duration.as_nanos() * 1_000_000 / (1_000_000 + self.drift_ppm) as u128 + 2;
        Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
    }
}

type LocalFuture = Pin<Box<dyn Future<Output = ()>>>;

struct Process {
    clock: HostClock,
    /// The process runs no task before this time. [`Duration::MAX`] once it has crashed.
    resumes_at: Duration,
}

struct Task {
    /// `None` for the network, the stores and the faults.
    process: Option<usize>,
    thread: u64,
    /// `None` while the task is being polled.
    future: Option<LocalFuture>,
    waker: Waker,
}

#[derive(Default)]
struct Executor {
    network: Option<Transport>,
    now: Duration,
    random: Random,
    last_id: u64,
    processes: Vec<Process>,
    running_process: Option<usize>,
    running_thread: u64,
    tasks: BTreeMap<u64, Task>,
    /// The wakers by deadline and ID. The ID keeps timers with equal deadlines apart.
    timers: BTreeMap<(Duration, u64), Waker>,
}

thread_local! {
    static EXECUTOR: RefCell<Executor> = RefCell::default();
    static READY: RefCell<Vec<u64>> = const { RefCell::new(Vec::new()) };
}

impl Executor {
    fn new_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    fn clock(&self) -> HostClock {
        self.running_process
            .map(|process| self.processes[process].clock)
            .unwrap_or_default()
    }

    /// Returns `None` if the task's process is paused or has crashed.
    fn take_task(&mut self, id: u64) -> Option<(LocalFuture, Waker)> {
        let task = self.tasks.get_mut(&id)?;
        let resumes_at = task
            .process
            .map_or(Duration::ZERO, |process| self.processes[process].resumes_at);
        if self.now < resumes_at {
            // Deliver this wake-up again when the process resumes.
            self.timers.insert((resumes_at, id), task.waker.clone());
            return None;
        }
        self.running_process = task.process;
        self.running_thread = task.thread;
        Some((task.future.take()?, task.waker.clone()))
    }
}

/// The functions through which the library's requests reach the simulated stores and the checkers.
#[derive(Clone, Copy)]
pub(crate) struct Transport {
    /// Sends a request from a host, on a connection pool.
    pub(crate) send: fn(usize, u64, NetworkRequest) -> Boxed<io::Result<NetworkResponse>>,
    /// Connects a host to the server with this name.
    pub(crate) connect: fn(usize, &str) -> Boxed<io::Result<DuplexStream>>,
    /// Learns of a host's request for the lock with this name.
    pub(crate) on_request: fn(usize, &str, ClaimId, Verb),
}

/// Starts a run with one process for each clock.
pub(crate) fn start(seed: u64, clocks: impl Iterator<Item = HostClock>, network: Transport) {
    let processes = clocks
        .map(|clock| Process {
            clock,
            resumes_at: Duration::ZERO,
        })
        .collect();
    let random = Random(seed);
    let network = Some(network);
    EXECUTOR.set(Executor {
        random,
        processes,
        network,
        ..Executor::default()
    });
    READY.take();
    leasehold::simulation::install(Some(&VirtualRuntime));
}

/// Runs tasks until `is_done` returns true or the time reaches `limit`.
///
/// # Panics
/// If tasks keep waking each other while no time passes.
pub(crate) fn run(limit: Duration, mut is_done: impl FnMut() -> bool) {
    let mut polls = 0;
    while !is_done() {
        let mut ready = READY.take();
        if ready.is_empty() {
            let timer = EXECUTOR.with_borrow_mut(|executor| executor.timers.pop_first());
            let Some(((at, _), waker)) = timer.filter(|((at, _), _)| *at <= limit) else {
                return;
            };
            polls = if at > now() { 0 } else { polls };
            EXECUTOR.with_borrow_mut(|executor| executor.now = at.max(executor.now));
            waker.wake();
            continue;
        }
        // The order of wake-ups may depend on addresses, or on tokio's own random numbers. So sort
        // the tasks, and let the seed choose the first one.
        ready.sort_unstable();
        ready.dedup();
        let first = with_random(Random::next) as usize % ready.len();
        ready.rotate_left(first);
        polls += 1;
        assert!(polls < MAX_POLLS_PER_INSTANT, "a task is in a busy loop");
        ready.into_iter().for_each(poll);
    }
}

fn poll(id: u64) {
    let Some((mut future, waker)) = EXECUTOR.with_borrow_mut(|executor| executor.take_task(id))
    else {
        return;
    };
    let is_done = future
        .as_mut()
        .poll(&mut Context::from_waker(&waker))
        .is_ready();
    // A finished future is dropped outside of the borrow, because its destructor may spawn tasks or
    // cancel timers.
    let _finished = EXECUTOR.with_borrow_mut(|executor| {
        if !is_done && let Some(task) = executor.tasks.get_mut(&id) {
            return task.future.replace(future);
        }
        executor.tasks.remove(&id);
        Some(future)
    });
}

/// Drops all tasks, and those that their destructors spawn.
pub(crate) fn finish() {
    loop {
        // The tasks are dropped at the end of each pass, outside of the borrow.
        let tasks = EXECUTOR.with_borrow_mut(|executor| std::mem::take(&mut executor.tasks));
        if tasks.is_empty() {
            return leasehold::simulation::install(None);
        }
    }
}

pub(crate) fn now() -> Duration {
    EXECUTOR.with_borrow(|executor| executor.now)
}

/// Reads the monotonic clock of a process.
pub(crate) fn clock_of(process: usize) -> Instant {
    EXECUTOR.with_borrow(|executor| executor.processes[process].clock.reading_at(executor.now))
}

/// Converts an instant on a process's clock to true time.
pub(crate) fn to_true_time(process: usize, instant: Instant) -> Duration {
    let clock = EXECUTOR.with_borrow(|executor| executor.processes[process].clock);
    clock.true_duration(instant.since(clock.reading_at(Duration::ZERO)))
}

pub(crate) fn new_id() -> u64 {
    EXECUTOR.with_borrow_mut(Executor::new_id)
}

pub(crate) fn with_random<T>(draw: impl FnOnce(&mut Random) -> T) -> T {
    EXECUTOR.with_borrow_mut(|executor| draw(&mut executor.random))
}

/// Suspends a process. [`Duration::MAX`] simulates a crash.
pub(crate) fn suspend(process: usize, until: Duration) {
    EXECUTOR.with_borrow_mut(|executor| {
        let resumes_at = &mut executor.processes[process].resumes_at;
        *resumes_at = until.max(*resumes_at);
    });
}

pub(crate) fn resumes_at(process: usize) -> Duration {
    EXECUTOR.with_borrow(|executor| executor.processes[process].resumes_at)
}

/// Runs a task in a client's process, or outside of all clients.
pub(crate) fn spawn(process: Option<usize>, future: impl Future<Output = ()> + 'static) {
    spawn_on(process, 0, Box::pin(future));
}

fn spawn_on(process: Option<usize>, thread: u64, future: LocalFuture) {
    EXECUTOR.with_borrow_mut(|executor| {
        let id = executor.new_id();
        let waker = Waker::from(Arc::new(TaskWaker(id)));
        waker.wake_by_ref();
        executor.tasks.insert(
            id,
            Task {
                process,
                thread,
                future: Some(future),
                waker,
            },
        );
    });
}

struct TaskWaker(u64);

impl Wake for TaskWaker {
    fn wake(self: Arc<Self>) {
        READY.with_borrow_mut(|ready| ready.push(self.0));
    }
}

pub(crate) fn sleep_until(at: Duration) -> Sleep {
    Sleep((at, new_id()))
}

pub(crate) fn sleep(duration: Duration) -> Sleep {
    sleep_until(now().saturating_add(duration))
}

/// A timer: its deadline in true time, and its id.
pub(crate) struct Sleep((Duration, u64));

impl Future for Sleep {
    type Output = ();

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        EXECUTOR.with_borrow_mut(|executor| {
            if executor.now >= self.0.0 {
                return Poll::Ready(());
            }
            executor.timers.insert(self.0, context.waker().clone());
            Poll::Pending
        })
    }
}

impl Drop for Sleep {
    fn drop(&mut self) {
        EXECUTOR.with_borrow_mut(|executor| executor.timers.remove(&self.0));
    }
}

struct VirtualRuntime;

impl Simulator for VirtualRuntime {
    fn now(&self) -> Instant {
        EXECUTOR.with_borrow(|executor| executor.clock().reading_at(executor.now))
    }

    fn wall_micros(&self) -> u64 {
        let offset = EXECUTOR.with_borrow(Executor::clock).wall_offset_s * 1_000_000;
        ((START_TIME + now()).as_micros() as u64).saturating_add_signed(offset)
    }

    fn random(&self) -> u64 {
        with_random(Random::next)
    }

    fn sleep(&self, duration: Duration) -> Boxed<()> {
        Box::pin(sleep(
            EXECUTOR
                .with_borrow(Executor::clock)
                .true_duration(duration),
        ))
    }

    fn new_id(&self) -> u64 {
        new_id()
    }

    fn current_thread(&self) -> u64 {
        EXECUTOR.with_borrow(|executor| executor.running_thread)
    }

    fn spawn(&self, thread: u64, task: Boxed<()>) {
        spawn_on(
            EXECUTOR.with_borrow(|executor| executor.running_process),
            thread,
            task,
        );
    }

    fn stop(&self, thread: u64) {
        // The tasks are dropped outside of the borrow, because their destructors use the executor.
        let _stopped: Vec<_> = EXECUTOR.with_borrow_mut(|executor| {
            let on_thread = executor
                .tasks
                .iter()
                .filter(|(_, task)| task.thread == thread);
            let ids: Vec<u64> = on_thread.map(|(id, _)| *id).collect();
            ids.iter().map(|id| executor.tasks.remove(id)).collect()
        });
    }

    fn connect(&self, host: &str) -> Boxed<io::Result<DuplexStream>> {
        let (client, network) = client_and_network();
        (network.connect)(client, host)
    }

    fn send(&self, pool: u64, request: NetworkRequest) -> Boxed<io::Result<NetworkResponse>> {
        let (client, network) = client_and_network();
        (network.send)(client, pool, request)
    }

    fn on_request(&self, lock: &str, claim: ClaimId, verb: Verb) {
        // The guards that are left at the end of a run are dropped outside of their processes.
        let pair = EXECUTOR.with_borrow(|executor| executor.running_process.zip(executor.network));
        if let Some((client, network)) = pair {
            (network.on_request)(client, lock, claim, verb);
        }
    }
}

fn client_and_network() -> (usize, Transport) {
    let pair = EXECUTOR.with_borrow(|executor| executor.running_process.zip(executor.network));
    pair.expect("only the clients of a run use the network")
}
