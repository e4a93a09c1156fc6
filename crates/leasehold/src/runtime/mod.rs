//! Clock, timers, threads and random numbers, for engine authors.

// Other modules get these only from here, so that the simulator can replace them: in a simulation,
// `hooks::current()` returns it, and the functions below delegate to it. Platform-specific code is
// in `unix` and `windows`.

#[cfg(any(test, not(target_os = "linux")))]
mod alarm;
#[cfg(feature = "sqlite")]
mod boot_clock;
mod caller_runtime;
#[cfg(feature = "sqlite")]
pub(crate) mod disk;
#[cfg(feature = "_simulation")]
pub(crate) mod hooks;
pub(crate) mod lookup;
pub(crate) mod processes;
#[cfg_attr(unix, path = "unix/mod.rs")]
#[cfg_attr(windows, path = "windows/mod.rs")]
pub(crate) mod system;
#[cfg(any(test, feature = "_servers"))]
#[doc(hidden)]
pub mod test_resolver;
mod unpoisoned;
#[cfg(feature = "_virtual_time")]
#[doc(hidden)]
pub mod virtual_time;

// Unit tests use the portable alarm even on Linux; all other tests use the system's.
#[cfg(any(test, not(target_os = "linux")))]
pub(crate) use alarm::Alarm;
#[cfg(feature = "sqlite")]
pub(crate) use boot_clock::BootClock;
pub(crate) use caller_runtime::CallerRuntime;
#[doc(hidden)]
pub use lookup::{ClientLookups, slow_lookup};
#[cfg(all(target_os = "linux", not(test)))]
pub(crate) use system::Alarm;
#[cfg(feature = "sqlite")]
pub(crate) use system::boot_clock;
pub(crate) use unpoisoned::Unpoisoned;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use leasehold_core::Instant;
use std::cell::{Cell, RefCell};
use std::io;
use std::pin::pin;
use std::sync::{Arc, mpsc};
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread, ThreadId};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio::runtime::{Builder, Handle, Id};
use tokio::sync::Notify;

pub(crate) type StdInstant = std::time::Instant;

/// Tokio's code for a task is compiled once for each type of future, so all tasks have this type.
type BoxedTask = BoxFuture<'static, ()>;

/// Identifies a thread.
pub type ThreadKey = ThreadId;

/// Identifies a task. Code outside of a task, such as `main`, is identified by its thread.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum TaskKey {
    Task(tokio::task::Id),
    Thread(ThreadKey),
}

/// A handle to the driver thread, with access to the clock, timers and random numbers.
#[derive(Clone, Debug)]
pub struct Runtime {
    driver: DriverThread,
    driver_thread_id: ThreadId,
    lookups: ClientLookups,
}

/// Where spawned work runs.
#[derive(Clone, Debug)]
enum DriverThread {
    Real {
        runtime: Handle,
        stop: Arc<Notify>,
    },
    #[cfg(feature = "_simulation")]
    Simulated(u64),
}

impl Runtime {
    /// Starts a driver thread with this name, which runs spawned tasks until [`Runtime::stop`].
    ///
    /// # Errors
    /// Fails if the operating system cannot create a thread or a poller.
    pub fn with_thread(name: &str) -> io::Result<Runtime> {
        Runtime::with_lookups(name, ClientLookups::default())
    }

    /// Like [`Runtime::with_thread`], and records its lookups of host names in `lookups`.
    pub(crate) fn with_lookups(name: &str, lookups: ClientLookups) -> io::Result<Runtime> {
        #[cfg(feature = "_simulation")]
        if let Some(simulator) = hooks::current() {
            let driver = DriverThread::Simulated(simulator.new_id());
            return Ok(Runtime {
                driver,
                driver_thread_id: thread::current().id(),
                lookups,
            });
        }

        Runtime::check_files()?;
        let stop = Arc::new(Notify::new());
        let stopped = Arc::clone(&stop);
        let driver_lookups = lookups.clone();
        let (sender, started) = mpsc::sync_channel(1);

        // The thread builds its own runtime. If it could not start, the caller would have to drop
        // that, which panics in async code.
        let run = move || {
            driver_lookups.assign_to_thread();
            match Builder::new_current_thread().enable_all().build() {
                Ok(runtime) => {
                    let _ = sender.send(Ok(runtime.handle().clone()));
                    runtime.block_on(stopped.notified());
                }
                Err(error) => drop(sender.send(Err(error))),
            }
        };
        let join_handle = thread::Builder::new().name(name.into()).spawn(run)?;
        let runtime = started.recv().map_err(io::Error::other)??;

        Ok(Runtime {
            driver: DriverThread::Real { runtime, stop },
            driver_thread_id: join_handle.thread().id(),
            lookups,
        })
    }

    pub(crate) fn lookups(&self) -> &ClientLookups {
        &self.lookups
    }

    /// Checks that there are enough file descriptors for another tokio runtime. Building one
    /// without them would panic.
    ///
    /// # Errors
    /// Fails if too many files are open.
    pub fn check_files() -> io::Result<()> {
        system::check_files()
    }

    /// Stops the driver thread and drops its remaining tasks.
    pub fn stop(&self) {
        match &self.driver {
            DriverThread::Real { stop, .. } => stop.notify_one(),
            #[cfg(feature = "_simulation")]
            DriverThread::Simulated(thread) => {
                if let Some(simulator) = hooks::current() {
                    simulator.stop(*thread);
                }
            }
        }
    }

    /// Returns true on the driver thread.
    pub fn on_driver(&self) -> bool {
        thread::current().id() == self.driver_thread_id
    }

    /// Identifies the calling thread.
    pub fn current_thread() -> ThreadKey {
        thread::current().id()
    }

    /// `None` in a simulation, whose tasks all share one thread.
    pub(crate) fn current_task() -> Option<TaskKey> {
        #[cfg(feature = "_simulation")]
        if hooks::current().is_some() {
            return None;
        }

        let task = tokio::task::try_id().map(TaskKey::Task);
        task.or_else(|| Some(TaskKey::Thread(Runtime::current_thread())))
    }

    /// True inside a call of the blocking API.
    pub(crate) fn is_blocking() -> bool {
        IN_BLOCK_ON.get()
    }

    pub(crate) fn is_main_thread() -> bool {
        thread::current().name() == Some("main")
    }

    /// Returns the id of the calling thread's tokio runtime, if any.
    pub fn current_runtime() -> Option<Id> {
        Runtime::current_handle().map(|handle| handle.id())
    }

    /// Returns a handle to the calling thread's tokio runtime. `None` inside a call of the blocking
    /// API, which must not wait for a task of the runtime that it blocks.
    pub fn current_handle() -> Option<Handle> {
        if IN_BLOCK_ON.get() {
            return None;
        }
        Handle::try_current().ok()
    }

    /// Returns the current time on a monotonic clock that counts suspend.
    pub fn now(&self) -> Instant {
        boottime()
    }

    /// Returns the Unix time in microseconds. Use it for display, and as the *floor* above which a
    /// token counter starts, so that tokens increase even after data loss. Never use it for leases.
    pub fn wall_micros(&self) -> u64 {
        #[cfg(feature = "_simulation")]
        if let Some(simulator) = hooks::current() {
            return simulator.wall_micros();
        }

        let since_epoch = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .unwrap_or(Duration::ZERO);
        u64::try_from(since_epoch.as_micros()).unwrap_or(u64::MAX)
    }

    /// Returns 64 bits from the operating system's random source, buffered per thread.
    pub fn random(&self) -> u64 {
        random()
    }

    /// Like [`Runtime::random`], but unbuffered, so that a forked process gets a different number.
    pub fn unique_id() -> u64 {
        #[cfg(feature = "_simulation")]
        if let Some(simulator) = hooks::current() {
            return simulator.random();
        }
        getrandom::u64().expect("the operating system has a random source")
    }

    /// Spawns `future` on the driver thread.
    pub fn spawn<F>(&self, future: F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        self.spawn_boxed(Box::pin(future));
    }

    fn spawn_boxed(&self, task: BoxedTask) {
        match &self.driver {
            DriverThread::Real { runtime, .. } => drop(runtime.spawn(task)),
            #[cfg(feature = "_simulation")]
            DriverThread::Simulated(thread) => {
                if let Some(simulator) = hooks::current() {
                    simulator.spawn(*thread, task);
                }
            }
        }
    }

    /// Spawns `future` immediately, and returns its output, or `None` if the driver thread stops
    /// first. Any executor can await the output. Dropping it does not cancel the task.
    pub(crate) fn spawn_with_output<F>(
        &self,
        future: F,
    ) -> impl Future<Output = Option<F::Output>> + use<F>
    where
        F: Future<Output: Send + 'static> + Send + 'static,
    {
        let (sender, output) = tokio::sync::oneshot::channel();
        self.spawn(future.map(|output| drop(sender.send(output))));
        output.map(Result::ok)
    }

    /// Sleeps on the driver thread, so that the caller's runtime needs no timers.
    pub(crate) async fn sleep_anywhere(&self, duration: Duration) {
        let runtime = self.clone();
        self.spawn_with_output(async move { runtime.sleep(duration).await })
            .await;
    }

    /// Spawns `future` on the calling task's runtime.
    pub fn spawn_on_current<F>(future: F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let task: BoxedTask = Box::pin(future);

        #[cfg(feature = "_simulation")]
        if let Some(simulator) = hooks::current() {
            return simulator.spawn(simulator.current_thread(), task);
        }
        tokio::spawn(task);
    }

    /// Yields to other threads and tasks. Only for tasks started by [`Runtime::spawn`].
    pub(crate) async fn yield_now() {
        #[cfg(feature = "_simulation")]
        if hooks::current().is_some() {
            return;
        }

        // A thread that this one has just woken often waits for the same core.
        thread::yield_now();
        tokio::task::yield_now().await;
    }

    /// Yields to the other tasks of this thread, and keeps the core. Only for tasks started by
    /// [`Runtime::spawn`].
    pub(crate) async fn yield_to_tasks() {
        #[cfg(feature = "_simulation")]
        if hooks::current().is_some() {
            return;
        }

        tokio::task::yield_now().await;
    }

    /// Sleeps for `duration`. Only for tasks started by [`Runtime::spawn`].
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn sleep(&self, duration: Duration) {
        #[cfg(feature = "_simulation")]
        if let Some(simulator) = hooks::current() {
            return simulator.sleep(duration).await;
        }
        tokio::time::sleep(duration).await;
    }

    /// Sleeps until `instant`. Only for tasks started by [`Runtime::spawn`].
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn sleep_until(&self, instant: Instant) {
        // Tokio's clock stops during suspend, so check our own clock regularly.
        loop {
            let remaining = instant.since(self.now());
            if remaining.is_zero() {
                return;
            }
            self.sleep(remaining.min(Duration::from_mins(1))).await;
        }
    }

    /// Awaits `future`, or returns `None` at `deadline`. Only for tasks started by
    /// [`Runtime::spawn`].
    ///
    /// # Cancel safety
    /// Dropping it drops `future`.
    pub async fn timeout_at<F: Future>(&self, deadline: Instant, future: F) -> Option<F::Output> {
        Runtime::timeout(deadline.since(self.now()), future).await
    }

    /// Awaits `future`, or returns `None` after `duration`. Needs a tokio runtime with timers.
    ///
    /// # Cancel safety
    /// Dropping it drops `future`.
    pub async fn timeout<F: Future>(duration: Duration, future: F) -> Option<F::Output> {
        #[cfg(feature = "_simulation")]
        let future = pin!(future);
        #[cfg(feature = "_simulation")]
        if let Some(simulator) = hooks::current() {
            return match futures_util::future::select(future, simulator.sleep(duration)).await {
                futures_util::future::Either::Left((output, _)) => Some(output),
                futures_util::future::Either::Right(_) => None,
            };
        }

        tokio::time::timeout(duration, future).await.ok()
    }

    /// Runs `work` on a new thread.
    ///
    /// # Errors
    /// Fails if the operating system cannot create a thread.
    pub fn thread(name: &str, work: impl FnOnce() + Send + 'static) -> io::Result<()> {
        thread::Builder::new()
            .name(name.into())
            .spawn(work)
            .map(|_| ())
    }

    /// Blocks the calling thread. Only for threads from [`Runtime::thread`], never in async code.
    pub fn pause(duration: Duration) {
        thread::sleep(duration);
    }
}

/// Returns the current time on a monotonic clock that counts suspend.
pub(crate) fn boottime() -> Instant {
    #[cfg(feature = "_simulation")]
    if let Some(simulator) = hooks::current() {
        return simulator.now();
    }
    #[cfg(feature = "_virtual_time")]
    if let Some(now) = virtual_time::now() {
        return now;
    }
    system::now()
}

/// Returns 64 bits from the operating system's random source, buffered per thread.
pub(crate) fn random() -> u64 {
    #[cfg(feature = "_simulation")]
    if let Some(simulator) = hooks::current() {
        return simulator.random();
    }
    RANDOM.with(|random| random.borrow_mut().next())
}

/// Random bytes, fetched in bulk: one system call per number would slow locks by a few percent.
struct RandomBuffer {
    bytes: [u8; 512],
    used: usize,
}

impl RandomBuffer {
    fn next(&mut self) -> u64 {
        if self.used == self.bytes.len() {
            getrandom::fill(&mut self.bytes).expect("the operating system has a random source");
            self.used = 0;
        }

        let number = &mut self.bytes[self.used..self.used + 8];
        self.used += 8;
        u64::from_ne_bytes(number.try_into().expect("eight bytes"))
    }
}

thread_local! {
    static RANDOM: RefCell<RandomBuffer> = const { RefCell::new(RandomBuffer { bytes: [0; 512], used: 512 }) };
    static IN_BLOCK_ON: Cell<bool> = const { Cell::new(false) };
}

/// Runs `future` to completion on the calling thread. Works inside or outside of a tokio runtime.
pub(crate) fn block_on<F: Future>(future: F) -> F::Output {
    let _guard = BlockOnGuard {
        previous: IN_BLOCK_ON.replace(true),
    };

    let waker = Waker::from(Arc::new(ThreadWaker(thread::current())));
    let mut context = Context::from_waker(&waker);

    // Tokio's channels return `Pending` once a task has used up its cooperative budget. Only the
    // scheduler refills it, and that cannot run while this thread parks. So turn the budget off.
    let mut future = pin!(tokio::task::unconstrained(future));
    loop {
        if let Poll::Ready(output) = future.as_mut().poll(&mut context) {
            return output;
        }
        thread::park();
    }
}

/// Restores [`IN_BLOCK_ON`], even if the future panics.
struct BlockOnGuard {
    previous: bool,
}

impl Drop for BlockOnGuard {
    fn drop(&mut self) {
        IN_BLOCK_ON.set(self.previous);
    }
}

struct ThreadWaker(Thread);

impl Wake for ThreadWaker {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn block_on_works_without_tokio_runtime() {
        let runtime = Runtime::with_thread("test").unwrap();
        let (tx, rx) = tokio::sync::oneshot::channel();
        let inner = runtime.clone();
        runtime.spawn(async move {
            inner.sleep(Duration::from_millis(1)).await;
            tx.send(7).expect("the receiver is alive");
        });
        assert_eq!(block_on(rx).unwrap(), 7);
        runtime.stop();
    }
}
