//! Watches the waits that last: it ends deadlocks, and explains the other long waits.
//!
//! An acquire that has waited for a second becomes a `long_wait`. Its `caller` says which holds it
//! blocks, and `outer_runs` adds those of a `leasehold run` above the process. The client's
//! `detector` posts that as `notice`s on the store's `board`, follows those of other clients, and
//! lets the core and a `ballot` decide. `holder_warnings` covers the waits that are in no cycle.
//!
//! No error in here reaches a wait or a hold. It only leaves a deadlock undetected.

mod ballot;
mod board;
mod caller;
mod cycle;
mod delay;
mod demand;
mod detector;
mod holder_warnings;
mod long_wait;
mod notice;
mod outer_runs;
mod own_holds;
mod own_run;

pub use caller::{Caller, CallerFacts, HoldRef};
pub use cycle::{Cycle, CycleStep};
pub(crate) use demand::{Demand, PoolDemand};
pub use outer_runs::{OuterRuns, RunTerms};
pub(crate) use own_holds::{OpenScope, TaskHolds};

use crate::driver::{Driver, WaitLimit};
use crate::error::Error;
use crate::runtime::Runtime;
use delay::SharedDelay;
use detector::Detector;
use futures_util::future::{Either, select};
use holder_warnings::LONG_HOLD_LIMIT;
use leasehold_core::Instant;
use long_wait::{LongWait, WaitEvent};
use outer_runs::OuterHold;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::OnceCell;
use tokio::sync::mpsc::unbounded_channel;

/// The waits of one client.
pub(crate) struct Waits {
    driver: Arc<Driver>,
    delay: SharedDelay,
    detector: Arc<Detector>,
    pub(crate) task_holds: TaskHolds,
    /// The holds of the runs above the caller that are in this store. All callers of a client are
    /// in one process.
    outer_holds: OnceCell<Arc<[OuterHold]>>,
}

/// An acquire that is about to wait.
pub(crate) struct WaitStart<'a, T> {
    /// `None` for a task or a thread of this process, which the library describes itself.
    pub(crate) caller: Option<&'a Caller>,
    pub(crate) limit: WaitLimit,
    /// Returns what it waits for, and the holds that its set has so far. Few waits get that far.
    pub(crate) describe: T,
}

impl Waits {
    pub(crate) fn new(driver: &Arc<Driver>) -> Waits {
        Waits {
            driver: Arc::clone(driver),
            delay: SharedDelay::default(),
            detector: Detector::new(driver),
            task_holds: TaskHolds::default(),
            outer_holds: OnceCell::new(),
        }
    }

    /// True if a wait needs watching. One with a short timeout ends by itself, and then says why.
    pub(crate) fn is_watched(caller: Option<&Caller>, limit: WaitLimit) -> bool {
        match limit {
            WaitLimit::Forever => true,
            WaitLimit::For(Duration::ZERO) | WaitLimit::Once | WaitLimit::Probe(_) => false,
            WaitLimit::For(timeout) => {
                timeout > LONG_HOLD_LIMIT || caller.is_some_and(Caller::reports_timed_waits)
            }
        }
    }

    /// Awaits `acquire`, unless it becomes the victim of a deadlock.
    pub(crate) async fn watch<T>(
        &self,
        start: WaitStart<'_, impl FnOnce() -> (Demand, Vec<HoldRef>)>,
        acquire: Pin<&mut impl Future<Output = Result<T, Error>>>,
    ) -> Result<T, Error> {
        if !Waits::is_watched(start.caller, start.limit) {
            return acquire.await;
        }

        // This is polled only if the acquire has to wait. Boxed, so that each acquire stays small.
        let verdict = pin!(async {
            let began_at = self.driver.runtime().now();
            self.delay.wait(self.driver.runtime(), began_at).await;
            Box::pin(self.await_verdict(start, began_at)).await
        });
        match select(acquire, verdict).await {
            Either::Left((result, _)) => result,
            Either::Right((error, _)) => Err(error),
        }
    }

    /// Runs in the caller's task, so that no warning is logged on the driver thread.
    async fn await_verdict(
        &self,
        start: WaitStart<'_, impl FnOnce() -> (Demand, Vec<HoldRef>)>,
        began_at: Instant,
    ) -> Error {
        let caller = self.describe_caller(start.caller, began_at);
        let (demand, mut taken) = (start.describe)();
        taken.truncate(CallerFacts::MAX_HOLDS);
        let name = demand.name().clone();

        let (events, mut received) = unbounded_channel();
        let wait = LongWait {
            id: self.driver.runtime().random(),
            began_at,
            unix_millis: self.unix_millis_at(began_at),
            has_timeout: !matches!(start.limit, WaitLimit::Forever),
            demand,
            taken,
            outer_holds: self.outer_holds(&caller).await,
            caller: caller.clone(),
            events,
            progress: Default::default(),
        };

        let _registration = self.detector.register(wait);
        loop {
            match received.recv().await.expect("the wait keeps its sender") {
                WaitEvent::Warning(text) => caller.warn(&name, text),
                WaitEvent::Deadlock(error) => return error,
            }
        }
    }

    /// Must run in the caller's task.
    fn describe_caller(&self, caller: Option<&Caller>, began_at: Instant) -> Caller {
        caller.cloned().unwrap_or_else(|| {
            let is_blocking = Runtime::is_blocking();
            let holds = self.task_holds.of_caller(&self.driver, began_at);
            Caller::in_this_process(CallerFacts {
                is_certain: is_blocking,
                blocks_main_thread: is_blocking && Runtime::is_main_thread(),
                is_standby: false,
                holds,
            })
        })
    }

    fn unix_millis_at(&self, instant: Instant) -> u64 {
        let runtime = self.driver.runtime();
        let now = Duration::from_micros(runtime.wall_micros());
        let then = now.saturating_sub(runtime.now().since(instant));
        u64::try_from(then.as_millis()).unwrap_or(u64::MAX)
    }

    async fn outer_holds(&self, caller: &Caller) -> Arc<[OuterHold]> {
        let Some(runs) = caller.outer_runs() else {
            return Arc::default();
        };

        let find = async || {
            let locks = runs.locks().take(CallerFacts::MAX_HOLDS);
            let holds = outer_runs::find_in_store(&self.driver, locks.collect()).await;
            holds.map(Arc::from)
        };
        let found = self.outer_holds.get_or_try_init(find).await;
        found.cloned().unwrap_or_default()
    }
}
