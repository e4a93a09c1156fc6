//! Runs the jobs of a scenario through the library's public API.
//!
//! A *job* is one acquire, some work under the lock, and its end: a release, a drop, a detach or a
//! crash. Each step is recorded in `history`, and reported to the checks in `safety`. This file
//! also starts the faults, and the *interventions*: an operator's force-releases and resizes.
//!
//! A *host* is one client. A *one-shot* host
//! connects anew for each job. An *aimed* fault starts at a certain request instead of a fixed
//! time. A `Control` is a deliberate bug that the checkers must catch.

use crate::aim::{self, Victim};
use crate::check::safety;
use crate::controls::{self, Control};
use crate::executor::{self, now, sleep, sleep_until};
use crate::fault::{AimedFault, Effect, Fault, FaultKind};
use crate::history::{self, AcquireOutcome, Attempt, InterventionRecord, log};
use crate::scenario::{
    Intervention, Job, JobEnd, LOCK_NAMES, LockKind, OperatorAction, Phase, Scenario, StoreKind,
    lock_name,
};
use crate::{calm, network, redis, stores};
use futures_util::future::{Either, join_all, select};
use leasehold::{Client, Durability, Error, Guard, Lock, Renewal};
use std::future::{pending, poll_fn};
use std::pin::pin;
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;
use tokio::sync::{OnceCell, oneshot};

/// Starts a task for each job, fault and intervention.
pub(crate) fn start(scenario: &Rc<Scenario>) {
    let clients: Rc<[OnceCell<Client>]> = scenario.hosts.iter().map(|_| OnceCell::new()).collect();
    start_jobs(scenario, Phase::Faults, &clients);

    // This task also keeps long-lived clients connected after their last job.
    let own_scenario = Rc::clone(scenario);
    executor::spawn(None, async move {
        if own_scenario.has_calm_phase() {
            calm::run_phases(&own_scenario, |phase| {
                start_jobs(&own_scenario, phase, &clients)
            })
            .await;
        }
        pending().await
    });

    for fault in &scenario.faults {
        executor::spawn(None, inject(*fault));
    }
    for intervention in &scenario.interventions {
        executor::spawn(
            Some(intervention.host),
            intervene(Rc::clone(scenario), *intervention),
        );
    }
    for fault in &scenario.aimed_faults {
        start_aimed(Rc::clone(scenario), *fault);
    }
}

fn start_jobs(scenario: &Rc<Scenario>, phase: Phase, clients: &Rc<[OnceCell<Client>]>) {
    let mut last_job_end = None;

    for (index, job) in scenario
        .jobs
        .iter()
        .enumerate()
        .filter(|(_, job)| job.phase == phase)
    {
        let job = Job {
            start: now() + job.start,
            ..*job
        };
        history::with(|history| history.attempts[index].job = job);

        let task = JobTask {
            scenario: Rc::clone(scenario),
            index,
            job,
        };
        let clients = Rc::clone(clients);
        let (report_end, end) = oneshot::channel();
        let previous_end = last_job_end.replace(end);

        executor::spawn(Some(job.host), async move {
            if let Some(end) = previous_end
                && job.follows_previous
            {
                let _ = end.await;
            }
            task.run(clients).await;
            let _ = report_end.send(());
        });
    }
}

/// Starts a task that waits for the request at which a fault is aimed, and then injects it.
fn start_aimed(scenario: Rc<Scenario>, aimed: AimedFault) {
    let trigger = aim::arm(&scenario, aimed);

    // A fault runs outside of all clients. A force-release needs a client on the operator's host.
    let Effect::Revoke(host) = aimed.effect else {
        return executor::spawn(None, async {
            if let Ok((_, faults)) = trigger.await {
                join_all(faults.into_iter().map(inject)).await;
            }
        });
    };

    executor::spawn(Some(host), async move {
        // Connecting after the request would take too long to hit it.
        let client = connect(&scenario, host).await;

        if let Ok((Victim { lock, .. }, _)) = trigger.await {
            history::with(|history| history.busy_operators += 1);
            sleep(aimed.delay).await;
            let action = OperatorAction::Revoke;
            send_intervention(
                &client,
                Intervention {
                    host,
                    at: now(),
                    lock,
                    action,
                },
            )
            .await;
        }
        client.shutdown().await;
    });
}

/// Injects a process or server fault. The network injects the other kinds.
async fn inject(fault: Fault) {
    sleep_until(fault.from).await;
    match (fault.kind, fault.host) {
        (FaultKind::Crash, Some(host)) => crash(host),
        (FaultKind::Pause, Some(host)) => {
            log(host, format!("pauses for {:.1?}", fault.until - fault.from));
            executor::suspend(host, fault.until);
        }
        (FaultKind::DeadConnections, _) => {
            network::kill_connections(fault);
            redis::inject(fault).await;
        }
        (FaultKind::DeleteRecord, _) => {
            network::delete_record(LOCK_NAMES[0]);
            redis::delete_lock(LOCK_NAMES[0]);
            history::record_data_loss(fault, now()..now());
        }
        _ if network::store_kind() == StoreKind::Database => {
            network::inject_into_database(fault).await
        }
        _ => redis::inject(fault).await,
    }
}

async fn intervene(scenario: Rc<Scenario>, intervention: Intervention) {
    history::with(|history| history.busy_operators += 1);
    sleep_until(intervention.at).await;

    let client = connect(&scenario, intervention.host).await;
    send_intervention(&client, intervention).await;
    client.shutdown().await;
}

async fn send_intervention(client: &Client, intervention: Intervention) {
    let Intervention {
        host, lock, action, ..
    } = intervention;
    let record = InterventionRecord {
        intervention,
        period: now()..Duration::MAX,
        has_succeeded: false,
    };
    let index = history::with(|history| {
        history.interventions.push(record);
        history.interventions.len() - 1
    });
    let name = &*lock_name(lock);
    let result = match action {
        OperatorAction::Revoke => client.revoke(name, false).await.map(|_| true),
        OperatorAction::Resize(limit) => client
            .resize(name, limit)
            .await
            .map(|before| before.is_some()),
    };
    log(
        host,
        format!(
            "{action:?} {name}: {:?}",
            result.as_ref().map_err(Error::kind)
        ),
    );
    history::with(|history| {
        let record = &mut history.interventions[index];
        record.period.end = now();
        record.has_succeeded = result.unwrap_or(false);
        history.busy_operators -= 1;
    });
}

pub(crate) async fn connect(scenario: &Scenario, host: usize) -> Client {
    let has_bug = |bug| scenario.control == Some(bug);
    let mut options = Vec::new();
    let should_wait = scenario.confirms_grants() && !has_bug(Control::IgnoredDurability);
    if scenario.store.has_replicas() && !should_wait {
        options.push("replicas=0");
    }
    let can_recover = scenario.store.is_redis() && scenario.store != StoreKind::Redlock
        || scenario.store == StoreKind::Database;
    if can_recover && (!scenario.has_recovery || has_bug(Control::NoRecovery)) {
        options.push("recovery=off");
    }

    let mut url = stores::url(scenario.store).to_owned();
    if !options.is_empty() {
        url = format!("{url}?{}", options.join("&"));
    }

    let url = &url;
    let mut backoff = Duration::from_secs(2);
    loop {
        let builder = Client::builder().program("job".to_owned()).pid(host as u32);
        let connected = match scenario.control {
            _ if scenario.store.has_fallback() => {
                builder.fallback(stores::DATABASE_URL).connect(url).await
            }
            Some(bug) => {
                builder
                    .connect_with(|context| controls::open(bug, url, context))
                    .await
            }
            None => builder.connect(url).await,
        };
        match connected {
            Ok(client) => return client,
            Err(error) => log(host, format!("cannot connect: {error}")),
        }
        sleep(backoff).await;
        backoff = (backoff * 2).min(Duration::from_secs(30));
    }
}

fn crash(host: usize) {
    // A crash is a pause that never ends. This host has crashed already.
    if executor::resumes_at(host) == Duration::MAX {
        return;
    }
    executor::suspend(host, Duration::MAX);
    log(host, "CRASHES");
    history::with(|history| {
        history.crashes[host] = Some(now());
        let is_interrupted =
            |attempt: &&Attempt| attempt.job.host == host && attempt.finished.is_none();
        history.unfinished -= history.attempts.iter().filter(is_interrupted).count();
    });
}

struct JobTask {
    scenario: Rc<Scenario>,
    index: usize,
    job: Job,
}

impl JobTask {
    async fn run(self, clients: Rc<[OnceCell<Client>]>) {
        sleep_until(self.job.start).await;
        if now() > self.job.latest_start {
            return history::with(|history| history.unfinished -= 1);
        }

        if self.scenario.hosts[self.job.host].is_one_shot {
            let client = connect(&self.scenario, self.job.host).await;
            self.run_with_client(&client).await;
            client.shutdown().await;
        } else {
            let client =
                clients[self.job.host].get_or_init(|| connect(&self.scenario, self.job.host));
            self.run_with_client(client.await).await;
        }
        self.record(|attempt| attempt.finished = Some(now()));
        history::with(|history| history.unfinished -= 1);
    }

    fn record(&self, change: impl FnOnce(&mut Attempt)) {
        history::with(|history| change(&mut history.attempts[self.index]));
    }

    fn log(&self, text: impl std::fmt::Display) {
        log(self.job.host, format!("#{} {text}", self.index));
    }

    async fn run_with_client(&self, client: &Client) {
        let guards = self.acquire_and_record(client).await;
        let Some(first) = guards.first() else { return };
        // The work has two halves, so that a writer can downgrade between them.
        self.do_half_of_work(&guards).await;
        if self.job.kind == LockKind::Downgrade {
            safety::on_downgrade(self.index);
            let result = first.downgrade().await;
            self.log(format_args!(
                "downgrades: {}",
                if result.is_ok() { "ok" } else { "failed" }
            ));
        }
        self.do_half_of_work(&guards).await;
        if self.job.end == JobEnd::Crash {
            crash(self.job.host);
            return pending().await;
        }
        safety::on_release(self.index);
        self.record(|attempt| attempt.released = Some(now()));
        self.log("releases");

        let mut is_confirmed = self.job.end != JobEnd::Drop;
        for guard in guards {
            let result = match self.job.end {
                JobEnd::Detach(delay) => self.detach(guard, delay).await,
                JobEnd::Release => guard.release().await.map(drop),
                JobEnd::Drop | JobEnd::Crash => Ok(()),
            };
            if let Err(error) = result {
                self.log(format_args!("release failed: {error}"));
                is_confirmed = false;
            }
        }
        self.record(|attempt| {
            attempt.is_release_confirmed = is_confirmed && attempt.loss.is_none()
        });
    }

    /// Works under the guards, and compares the leases with the store whenever they change. Stops
    /// early if a lock is lost.
    async fn do_half_of_work(&self, guards: &[Guard]) {
        let started = now();
        let watch_lease = async |guard: &Guard| {
            loop {
                let changed = guard.changed();
                safety::audit_holds(&self.scenario, Some(self.index));
                changed.await;
            }
        };
        let watchers = pin!(join_all(guards.iter().map(watch_lease)));
        let work = async { drop(select(watchers, sleep(self.job.work / 2)).await) };
        let result = match guards {
            _ if self.scenario.control == Some(Control::UncancelledWork) => {
                work.await;
                Ok(())
            }
            [first, second] => first.run(second.run(work)).await.flatten(),
            _ => guards[0].run(work).await,
        };
        safety::audit_holds(&self.scenario, Some(self.index));
        safety::on_work_end(self.index, started, result.is_ok());
    }

    /// Detaches a hold. After `delay`, another client renews and releases it.
    async fn detach(&self, guard: Guard, delay: Duration) -> Result<(), Error> {
        let detached = guard.detach().await?;
        self.log("has detached");
        // The caller has recorded a release, but a detached hold goes on until the release below.
        self.record(|attempt| attempt.released = None);
        safety::on_detach(self.index, detached.deadline);
        sleep(delay).await;
        let client = connect(&self.scenario, self.job.host).await;
        let hold = client.detached_hold(&detached.resource, detached.claim)?;
        let started = now();
        if let Ok(deadline) = hold.renew(self.job.options.ttl).await {
            self.log(format_args!("renews by its claim: {}", deadline.is_some()));
            self.record(|attempt| {
                attempt.detached_renewal = Some((started..now(), deadline.is_some()))
            });
        }
        safety::on_release(self.index);
        self.record(|attempt| attempt.released = Some(now()));
        let released = hold.release().await;
        client.shutdown().await;
        released.map(drop)
    }

    /// Acquires the job's locks, and records the outcome. Returns no guards if they were not
    /// granted.
    async fn acquire_and_record(&self, client: &Client) -> Vec<Guard> {
        let Job {
            host,
            kind,
            lock,
            timeout,
            ..
        } = self.job;
        let requests = || history::with(|history| history.requests[host]);
        let before = requests();
        self.record(|attempt| attempt.started = Some(now()));
        let limit = timeout
            .map(|timeout| format!(" within {timeout:.1?}"))
            .unwrap_or_default();
        let phase = if self.job.phase == Phase::Calm {
            " (calm)"
        } else {
            ""
        };
        self.log(format_args!(
            "wants {kind:?} {}{limit}{phase}",
            lock_name(lock)
        ));
        let (guards, outcome) = match self.acquire_or_cancel(client).await {
            Some(Ok(guards)) if guards.is_empty() => (guards, AcquireOutcome::Busy),
            Some(Ok(guards)) => (guards, AcquireOutcome::Granted),
            Some(Err(error)) => (Vec::new(), AcquireOutcome::Failed(error.to_string())),
            None => (Vec::new(), AcquireOutcome::Cancelled),
        };
        match guards.first() {
            Some(guard) => self.log(format_args!(
                "HOLDS, token …{}",
                guard.token().as_i64() % 1_000_000
            )),
            None => self.log(format_args!("{outcome:?}")),
        }
        let sent = requests() - before;
        self.record(|attempt| {
            attempt.outcome = Some((now(), outcome));
            attempt.requests = sent;
        });
        for guard in &guards {
            let index = self.index;
            safety::on_grant(index, &self.scenario, guard);
            let name = guard.resource().clone();
            guard.on_lost(move |reason| {
                log(host, format!("#{index} LOSES {name}: {reason:?}"));
                history::with(|history| {
                    history.attempts[index].loss.get_or_insert((now(), reason));
                });
            });
        }
        guards
    }

    /// Returns `None` if the job has dropped the acquire before it returned.
    async fn acquire_or_cancel(&self, client: &Client) -> Option<Result<Vec<Guard>, Error>> {
        if self.job.cancels_when_woken {
            let mut acquire = pin!(self.acquire(client, None));
            // The first poll starts the acquire. At the next wake-up, which may be its grant, the
            // acquire is dropped without another poll.
            let mut was_polled = false;

            return poll_fn(|context| {
                if std::mem::replace(&mut was_polled, true) {
                    Poll::Ready(None)
                } else {
                    acquire.as_mut().poll(context).map(Some)
                }
            })
            .await;
        }

        let timeout = match self.job.timeout {
            Some(timeout) if self.job.cancels => timeout,
            timeout => return Some(self.acquire(client, timeout).await),
        };
        match select(pin!(self.acquire(client, None)), sleep(timeout)).await {
            Either::Left((result, _)) => Some(result),
            Either::Right(_) => None,
        }
    }

    async fn acquire(
        &self,
        client: &Client,
        timeout: Option<Duration>,
    ) -> Result<Vec<Guard>, Error> {
        let name = &*lock_name(self.job.lock);
        let lock = match self.job.kind {
            LockKind::Leader if timeout.is_none() => {
                let election = client.election(name)?.with(|lock| self.configure(lock));
                return Ok(vec![election.campaign().await?]);
            }
            LockKind::Set => {
                let set = client
                    .lock_all(LOCK_NAMES)?
                    .with(|lock| self.configure(lock));
                let held = match timeout {
                    None => Some(set.acquire().await?),
                    Some(Duration::ZERO) => set.try_acquire().await?,
                    Some(timeout) => set.acquire_timeout(timeout).await?,
                };
                return Ok(held.map(|held| held.guards().to_vec()).unwrap_or_default());
            }
            LockKind::Mutex | LockKind::Leader => client.mutex(name)?,
            LockKind::Permits(permits) => client
                .semaphore(name, self.scenario.permits)?
                .permits(permits),
            LockKind::Read => client.rw_lock(name)?.read(),
            LockKind::Write | LockKind::Downgrade => client.rw_lock(name)?.write(),
        };
        let lock = self.configure(lock);

        // Some applications keep the handle of a lock, and with it whatever the client has cached
        // for that lock. A task that never ends keeps it here.
        if !self.scenario.hosts[self.job.host].is_one_shot && self.scenario.keeps_handles {
            let handle = lock.clone();
            executor::spawn(None, async move {
                let _handle = handle;
                pending().await
            });
        }

        Ok(Vec::from_iter(match timeout {
            None => Some(lock.acquire().await?),
            Some(Duration::ZERO) => lock.try_acquire().await?,
            Some(timeout) => lock.acquire_timeout(timeout).await?,
        }))
    }

    fn configure(&self, lock: Lock) -> Lock {
        let options = self.job.options;
        let lock = lock
            .ttl(options.ttl)
            .min_hold(options.min_hold)
            .lock_delay(options.lock_delay);
        let lock = lock.renew(if options.renews {
            Renewal::Auto
        } else {
            Renewal::Off
        });
        let durability = if options.is_durable {
            Durability::Replicas(1)
        } else {
            Durability::Server
        };
        let lock = lock.durable(durability);
        match options.max_hold {
            Some(max_hold) if self.scenario.control != Some(Control::IgnoredMaxHold) => {
                lock.max_hold(max_hold)
            }
            _ => lock,
        }
    }
}
