//! Runs the tasks of a nested workload. Each describes its waits as the agent does for its clients.

use super::NestedWorkload;
use super::program::{Acquire, Limit, NestedTask, Step, Target};
use super::record::{HeldLock, NestedHistory, WaitOutcome, WaitRecord};
use crate::executor::{self, now, sleep, sleep_until};
use crate::history::{self, log};
use crate::{jobs, network, redis, simulate_with};
use futures_util::future::{Either, join_all, select};
use leasehold::internal::{Caller, CallerFacts};
use leasehold::{Client, Error, ErrorKind, Guard, Lock, LockSet, ResourceName};
use leasehold_core::{ClaimId, Verb};
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::future::{pending, poll_fn};
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;
use tokio::sync::OnceCell;

/// After this time, a client tells the agent which holds its wait blocks.
pub(super) const DESCRIPTION_DELAY: Duration = Duration::from_secs(1);

/// Longer than any workload that makes progress.
const TIME_LIMIT: Duration = Duration::from_secs(700);

/// How long the release of the last notice may take. It is far shorter than a notice's TTL.
const WITHDRAWAL_LIMIT: Duration = Duration::from_secs(5);

/// After a fault, a client may retry a release until the notice has expired.
const RETRY_LIMIT: Duration = Duration::from_secs(45);

/// Longer than the interval between two renewals of a notice.
const SILENCE_LIMIT: Duration = Duration::from_secs(15);

#[derive(Default)]
struct Recorder {
    history: NestedHistory,
    /// The hosts of the tasks that have not ended.
    running: BTreeMap<usize, usize>,
    notices: BTreeMap<ClaimId, PostedNotice>,
}

struct PostedNotice {
    host: usize,
    name: String,
    last_request: Duration,
    /// The notice of a victim stays for a while, so that monitors see it.
    has_cooldown: bool,
}

thread_local! {
    static RECORDER: RefCell<Recorder> = RefCell::default();
}

pub(super) fn run(workload: &NestedWorkload, is_traced: bool) -> NestedHistory {
    let run = simulate_with(&workload.scenario, is_traced, on_request, |scenario| {
        jobs::start(scenario);

        let clients: Rc<[OnceCell<Client>]> =
            scenario.hosts.iter().map(|_| OnceCell::new()).collect();
        for (index, task) in workload.tasks.iter().cloned().enumerate() {
            RECORDER.with_borrow_mut(|recorder| recorder.running.insert(index, task.host));
            let (scenario, clients) = (Rc::clone(scenario), Rc::clone(&clients));

            executor::spawn(Some(task.host), async move {
                let connect = || jobs::connect(&scenario, task.host);
                let client = clients[task.host].get_or_init(connect).await;
                run_task(index, &task, client).await;
                RECORDER.with_borrow_mut(|recorder| recorder.running.remove(&index));
                // The client stays connected, so that its end removes no notice.
                pending().await
            });
        }

        executor::run(TIME_LIMIT, have_tasks_ended);
        find_left_notices(workload);
    });

    let mut history = RECORDER.take().history;
    for wait in &mut history.waits {
        if let Some(crash) = run.crashes[wait.host]
            && wait.outcome == WaitOutcome::Pending
        {
            wait.ended = crash;
            wait.outcome = WaitOutcome::Crashed;
        }
    }
    NestedHistory { run, ..history }
}

fn have_tasks_ended() -> bool {
    let has_crashed = |host: &usize| history::with(|history| history.crashes[*host].is_some());
    RECORDER.with_borrow(|recorder| recorder.running.values().all(has_crashed))
}

fn on_request(host: usize, name: &str, claim: ClaimId, verb: Verb) {
    if !name.starts_with(ResourceName::WAIT_NOTICE) {
        return;
    }

    let notice = PostedNotice {
        host,
        name: name.to_owned(),
        last_request: now(),
        has_cooldown: matches!(verb, Verb::Release { keep } if !keep.is_zero()),
    };
    RECORDER.with_borrow_mut(|recorder| {
        recorder.notices.insert(claim, notice);
        recorder.history.posted_notices = recorder.notices.len();
    });
}

/// A healthy client must remove its notices at once. The others must at least let them expire.
fn find_left_notices(workload: &NestedWorkload) {
    let faults = &workload.scenario.faults;
    let is_healthy = |host| !faults.iter().any(|fault| fault.affects(host));

    idle(WITHDRAWAL_LIMIT);
    let mut left = notices_where(|claim, notice| {
        let is_stored =
            network::has_claim(&notice.name, claim) || !redis::servers_with_claim(claim).is_empty();
        is_stored && is_healthy(notice.host) && !notice.has_cooldown
    });

    idle(RETRY_LIMIT + SILENCE_LIMIT);
    left.append(&mut notices_where(|_, notice| {
        now() < notice.last_request + SILENCE_LIMIT
    }));
    RECORDER.with_borrow_mut(|recorder| recorder.history.left_notices.extend(left));
}

fn notices_where(is_left: impl Fn(ClaimId, &PostedNotice) -> bool) -> BTreeSet<String> {
    RECORDER.with_borrow(|recorder| {
        let notices = recorder.notices.iter();
        let left = notices.filter(|(claim, notice)| is_left(**claim, notice));
        left.map(|(_, notice)| format!("{:?} of client {}", notice.name, notice.host))
            .collect()
    })
}

fn idle(duration: Duration) {
    let end = now() + duration;
    executor::spawn(None, sleep_until(end));
    executor::run(Duration::MAX, || now() >= end);
}

async fn run_task(index: usize, task: &NestedTask, client: &Client) {
    let mut runner = TaskRunner {
        index,
        host: task.host,
        client,
        holds: Vec::new(),
    };
    for _ in 0..=task.retries {
        if runner.run_steps(&task.steps).await.is_some() {
            return;
        }
    }
}

struct TaskRunner<'a> {
    index: usize,
    host: usize,
    client: &'a Client,
    /// The outermost first.
    holds: Vec<(&'a Acquire, Vec<Guard>)>,
}

impl<'a> TaskRunner<'a> {
    /// Returns `None` if an acquire got no lock.
    async fn run_steps(&mut self, steps: &'a [Step]) -> Option<()> {
        for step in steps {
            match step {
                Step::Sleep(duration) => sleep(*duration).await,
                Step::SleepUntil(at) => sleep_until(*at).await,
                Step::Hold(acquire, inner) => Box::pin(self.hold(acquire, inner)).await?,
            }
        }
        Some(())
    }

    async fn hold(&mut self, acquire: &'a Acquire, inner: &'a [Step]) -> Option<()> {
        let guards = self.acquire_and_record(acquire).await?;
        for guard in guards.iter().filter(|_| acquire.max_hold.is_none()) {
            let (host, name) = (self.host, guard.resource().to_string());
            guard.on_lost(move |reason| {
                log(host, format!("LOSES {name}: {reason:?}"));
                RECORDER.with_borrow_mut(|recorder| recorder.history.losses.push((now(), name)));
            });
        }

        self.holds.push((acquire, guards));
        let result = self.run_steps(inner).await;
        let (_, guards) = self.holds.pop().expect("the inner steps are balanced");

        self.log(format_args!("releases {}", acquire.name));
        // After an error, a release continues in the background.
        join_all(guards.into_iter().map(Guard::release)).await;
        result
    }

    async fn acquire_and_record(&self, acquire: &Acquire) -> Option<Vec<Guard>> {
        let caller = Caller::new(None);
        let wait = Cell::new(self.begin_wait(acquire, 0));
        let warn = |text: String| {
            self.log(format_args!("warning: {text}"));
            with_wait(wait.get(), |wait| wait.warnings.push((now(), text)));
        };

        let mut acquired = pin!(caller.with_warnings(self.acquire(acquire, &caller), warn));
        let acquired = pin!(poll_fn(|context| {
            let result = acquired.as_mut().poll(context);
            if result.is_pending() {
                self.follow_set(acquire, &caller, &wait);
            }
            result
        }));
        let cancelled = pin!(self.describe_and_cancel(acquire, &caller));
        let result = match select(acquired, cancelled).await {
            Either::Left((result, _)) => result,
            Either::Right(_) => Ok(None),
        };

        let outcome = match &result {
            Ok(Some(_)) => WaitOutcome::Granted,
            Ok(None) => WaitOutcome::GaveUp,
            Err(error) if error.kind() == ErrorKind::Deadlock => WaitOutcome::Deadlock,
            Err(error) => WaitOutcome::Failed(error.to_string()),
        };
        self.end_wait(wait.get(), outcome);
        result.ok().flatten()
    }

    /// Completes when the task gives up.
    async fn describe_and_cancel(&self, acquire: &Acquire, caller: &Caller) {
        let began = now();
        let cancelled_at = match acquire.limit {
            Limit::CancelAfter(duration) => began + duration,
            Limit::Forever | Limit::Timeout(_) => Duration::MAX,
        };
        sleep_until(cancelled_at.min(began + DESCRIPTION_DELAY)).await;

        let mut holds = Vec::new();
        for (held, guards) in self.holds.iter().rev() {
            let hold_ref = |guard: &Guard| guard.hold_ref(held.is_hold_certain);
            holds.extend(guards.iter().map(hold_ref));
        }
        caller.describe(CallerFacts {
            is_certain: acquire.is_wait_certain,
            blocks_main_thread: false,
            is_standby: acquire.is_standby,
            holds,
        });
        sleep_until(cancelled_at).await;
    }

    /// Records a new wait if a set has moved on to a later lock.
    fn follow_set(&self, acquire: &Acquire, caller: &Caller, wait: &Cell<usize>) {
        let (Target::Set(_), Some(name)) = (acquire.target, caller.waits_for()) else {
            return;
        };
        if with_wait(wait.get(), |wait| wait.name == name.as_str()) {
            return;
        }

        let names = acquire.names();
        let taken = names.iter().position(|each| each == name.as_str());
        self.end_wait(wait.get(), WaitOutcome::Granted);
        wait.set(self.begin_wait(acquire, taken.expect("a set waits for its own locks")));
    }

    /// `taken` is the number of locks that a set has already. Returns the index of the wait.
    fn begin_wait(&self, acquire: &Acquire, taken: usize) -> usize {
        let held_lock = |acquire: &Acquire, name| HeldLock {
            name,
            acquire: acquire.clone(),
        };
        let mut holds = Vec::new();
        for (held, _) in &self.holds {
            holds.extend(held.names().into_iter().map(|name| held_lock(held, name)));
        }

        // No other code has the guards of a set that is still incomplete.
        let partial_set = Acquire {
            is_hold_certain: true,
            ..acquire.clone()
        };
        let mut names = acquire.names().into_iter();
        let partial = names.by_ref().take(taken);
        holds.extend(partial.map(|name| held_lock(&partial_set, name)));

        let name = names.next().expect("a lock is left");
        let Acquire { target, limit, .. } = acquire;
        self.log(format_args!("wants {name}: {target:?}, {limit:?}"));
        RECORDER.with_borrow_mut(|recorder| {
            recorder.history.waits.push(WaitRecord {
                task: self.index,
                host: self.host,
                acquire: acquire.clone(),
                name,
                holds,
                began: now(),
                ended: Duration::MAX,
                outcome: WaitOutcome::Pending,
                warnings: Vec::new(),
            });
            recorder.history.waits.len() - 1
        })
    }

    fn end_wait(&self, index: usize, outcome: WaitOutcome) {
        with_wait(index, |wait| {
            self.log(format_args!("{outcome:?}: {}", wait.name));
            wait.ended = now();
            wait.outcome = outcome;
        });
    }

    async fn acquire(
        &self,
        acquire: &Acquire,
        caller: &Caller,
    ) -> Result<Option<Vec<Guard>>, Error> {
        let Acquire { name, .. } = acquire;
        let client = self.client;
        let timeout = match acquire.limit {
            Limit::Timeout(timeout) => Some(timeout),
            Limit::Forever | Limit::CancelAfter(_) => None,
        };
        let configure = |lock: Lock| {
            let lock = lock.label(format!("task {}", self.index));
            match acquire.max_hold {
                Some(max_hold) => lock.max_hold(max_hold),
                None => lock,
            }
        };
        let for_caller = |lock| configure(lock).for_caller(caller);

        let locks: LockSet = match acquire.target {
            Target::Leader => {
                let election = client.election(name)?.with(configure);
                return Ok(Some(vec![election.campaign().await?]));
            }
            Target::Members { count, of } => {
                let pool = client.pool(name, 0..of)?.with(for_caller);
                let members = pool.several(count as usize)?;
                let guards = match timeout {
                    Some(timeout) => members.acquire_timeout(timeout).await?,
                    None => Some(members.acquire().await?),
                };
                return Ok(guards.map(|guards| guards.into_guards()));
            }
            Target::Mutex | Target::Set(_) => client.lock_all(acquire.names())?,
            Target::Read => client.rw_lock(name)?.read().into(),
            Target::Write => client.rw_lock(name)?.write().into(),
            Target::Permits { count, of } => client.semaphore(name, of)?.permits(count).into(),
        };

        let locks = locks.with(for_caller);
        let guards = match timeout {
            Some(timeout) => locks.acquire_timeout(timeout).await?,
            None => Some(locks.acquire().await?),
        };
        Ok(guards.map(|guards| guards.into_guards()))
    }

    fn log(&self, text: impl std::fmt::Display) {
        log(self.host, format!("#{} {text}", self.index));
    }
}

fn with_wait<T>(index: usize, f: impl FnOnce(&mut WaitRecord) -> T) -> T {
    RECORDER.with_borrow_mut(|recorder| f(&mut recorder.history.waits[index]))
}
