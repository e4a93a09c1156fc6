//! Runs the jobs of a scene through the library's public API.

use crate::check::safety;
use crate::controls;
use crate::executor::{self, now, sleep, sleep_until};
use crate::history::{self, AcquireAnswer, Attempt, log};
use crate::scene::{Fault, FaultKind, Job, JobEnd, LockKind, NAMES, Scene, StoreKind};
use crate::stores;
use leasehold::{Client, Error, Guard, Lock, Renewal};
use std::future::pending;
use std::rc::Rc;
use std::time::Duration;
use tokio::sync::OnceCell;

/// Starts a task for each job and each fault.
pub(crate) fn start(scene: &Rc<Scene>) {
    let clients: Rc<[OnceCell<Client>]> = scene.hosts.iter().map(|_| OnceCell::new()).collect();
    for (index, job) in scene.jobs.iter().enumerate() {
        let task = JobTask { scene: Rc::clone(scene), index, job: *job };
        executor::spawn(Some(job.host), task.run(Rc::clone(&clients)));
    }
    // Long-lived clients stay connected after their last job.
    executor::spawn(None, async move {
        let _clients = clients;
        pending().await
    });
    for fault in &scene.faults {
        executor::spawn(None, inject(*fault));
    }
}

/// Pauses or kills a process. The network applies the other faults.
async fn inject(fault: Fault) {
    sleep_until(fault.from).await;
    match (fault.kind, fault.host) {
        (FaultKind::Crash, Some(host)) => crash(host),
        (FaultKind::Pause, Some(host)) => {
            log(host, format!("pauses for {:.1?}", fault.until - fault.from));
            executor::suspend(host, fault.until);
        }
        _ => {}
    }
}

fn crash(host: usize) {
    if executor::resumes(host) == Duration::MAX {
        return;
    }
    executor::suspend(host, Duration::MAX);
    log(host, "CRASHES");
    history::with(|history| {
        history.crashes[host] = Some(now());
        let is_cut_short = |it: &&Attempt| it.job.host == host && it.finished.is_none();
        history.unfinished -= history.attempts.iter().filter(is_cut_short).count();
    });
}

struct JobTask {
    scene: Rc<Scene>,
    index: usize,
    job: Job,
}

impl JobTask {
    async fn run(self, clients: Rc<[OnceCell<Client>]>) {
        sleep_until(self.job.at).await;
        if self.scene.hosts[self.job.host].is_one_shot {
            let client = self.connect().await;
            self.work(&client).await;
            client.shutdown().await;
        } else {
            self.work(clients[self.job.host].get_or_init(|| self.connect()).await).await;
        }
        self.note(|attempt| attempt.finished = Some(now()));
        history::with(|history| history.unfinished -= 1);
    }

    fn note(&self, change: impl FnOnce(&mut Attempt)) {
        history::with(|history| change(&mut history.attempts[self.index]));
    }

    fn log(&self, text: impl std::fmt::Display) {
        log(self.job.host, format!("#{} {text}", self.index));
    }

    async fn connect(&self) -> Client {
        let url = stores::url(self.scene.store);
        loop {
            let builder = Client::builder().program("job".to_owned()).pid(self.job.host as u32);
            let connected = match (self.scene.store, self.scene.control) {
                (StoreKind::Fallback, _) => builder.fallback(stores::DATABASE).connect(url).await,
                (_, Some(bug)) => builder.connect_with(|it| controls::open(bug, url, it)).await,
                (_, None) => builder.connect(url).await,
            };
            match connected {
                Ok(client) => return client,
                Err(error) => self.log(format_args!("cannot connect: {error}")),
            }
            sleep(Duration::from_secs(2)).await;
        }
    }

    async fn work(&self, client: &Client) {
        let guards = self.attempt(client).await;
        let Some(first) = guards.first() else { return };
        let _ = first.run(sleep(self.job.work / 2)).await;
        if self.job.kind == LockKind::Downgrade {
            safety::downgrade(self.index);
            let result = first.downgrade().await;
            self.log(format_args!("downgrades: {}", if result.is_ok() { "ok" } else { "failed" }));
        }
        let _ = first.run(sleep(self.job.work / 2)).await;
        if self.job.end == JobEnd::Crash {
            crash(self.job.host);
            return pending().await;
        }
        safety::release(self.index);
        self.note(|attempt| attempt.released = Some(now()));
        self.log("releases");
        for guard in guards.into_iter().filter(|_| self.job.end == JobEnd::Release) {
            if let Err(error) = guard.release().await {
                self.log(format_args!("release failed: {error}"));
            }
        }
    }

    /// Acquires the lock and records the result. Returns no guard if there is no grant.
    async fn attempt(&self, client: &Client) -> Vec<Guard> {
        let Job { host, kind, name, timeout, .. } = self.job;
        let requests = || history::with(|history| history.requests[host]);
        let before = requests();
        self.note(|attempt| attempt.began = Some(now()));
        let limit = timeout.map(|it| format!(" within {it:.1?}")).unwrap_or_default();
        self.log(format_args!("wants {kind:?} {}{limit}", NAMES[name]));
        let (guards, answer) = match self.acquire(client).await {
            Ok(guards) if guards.is_empty() => (guards, AcquireAnswer::Busy),
            Ok(guards) => (guards, AcquireAnswer::Granted),
            Err(error) => (Vec::new(), AcquireAnswer::Failed(error.to_string())),
        };
        match guards.first() {
            Some(guard) => {
                self.log(format_args!("HOLDS, token …{}", guard.token().as_i64() % 1_000_000))
            }
            None => self.log(format_args!("{answer:?}")),
        }
        let sent = requests() - before;
        self.note(|attempt| (attempt.answer, attempt.requests) = (Some((now(), answer)), sent));
        for guard in &guards {
            let index = self.index;
            safety::grant(index, &self.scene, guard);
            let name = guard.resource().clone();
            guard.on_lost(move |why| {
                log(host, format!("#{index} LOSES {name}: {why:?}"));
                history::with(|history| {
                    history.attempts[index].lost.get_or_insert((now(), why));
                });
            });
        }
        guards
    }

    async fn acquire(&self, client: &Client) -> Result<Vec<Guard>, Error> {
        let (name, timeout) = (NAMES[self.job.name], self.job.timeout);
        let lock = match self.job.kind {
            LockKind::Leader if timeout.is_none() => {
                let election = client.election(name)?.with(|lock| self.configure(lock));
                return Ok(vec![election.campaign().await?]);
            }
            LockKind::Set => {
                let set = client.lock_all(NAMES)?.with(|lock| self.configure(lock));
                let held = match timeout {
                    None => Some(set.acquire().await?),
                    Some(Duration::ZERO) => set.try_acquire().await?,
                    Some(timeout) => set.acquire_timeout(timeout).await?,
                };
                return Ok(held.map(|held| held.guards().to_vec()).unwrap_or_default());
            }
            LockKind::Mutex | LockKind::Leader => client.mutex(name)?,
            LockKind::Permits(permits) => {
                client.semaphore(name, self.scene.permits)?.permits(permits)
            }
            LockKind::Read => client.rw_lock(name)?.read(),
            LockKind::Write | LockKind::Downgrade => client.rw_lock(name)?.write(),
        };
        let lock = self.configure(lock);
        Ok(Vec::from_iter(match timeout {
            None => Some(lock.acquire().await?),
            Some(Duration::ZERO) => lock.try_acquire().await?,
            Some(timeout) => lock.acquire_timeout(timeout).await?,
        }))
    }

    fn configure(&self, lock: Lock) -> Lock {
        let options = self.job.options;
        let lock = lock.ttl(options.ttl).min_hold(options.min_hold).lock_delay(options.lock_delay);
        lock.renew(if options.renews { Renewal::Auto } else { Renewal::Off })
    }
}
