//! A simulation of processes with local queues, a store and the messages between them.

mod random;
mod scenarios;

use super::*;
use crate::holder::{Released, Reply, Verb};
use crate::name::ResourceName;
use crate::policy::Renewal;
use crate::request::{ClaimReply, Grant, ReleaseMode};
use crate::table::{ClaimRequest, Outcome, RenewRequest, Table};
use std::collections::BTreeMap;

const TTL: Duration = Duration::from_secs(4);

#[derive(Clone, Debug, PartialEq)]
struct Timeout;

impl RequestError for Timeout {
    fn is_permanent(&self) -> bool {
        false
    }

    fn outcome_unknown(&self) -> bool {
        true
    }

    fn unanswered() -> Timeout {
        Timeout
    }
}

/// Several processes, and the store of the one lock that they share.
struct Simulation {
    now: Instant,
    store: Table,
    processes: Vec<Process>,
    messages: BTreeMap<(Instant, u64), Message>,
    last_message: u64,
    latency: Duration,
    /// True while the store drops all requests.
    frozen: bool,
    /// True while the store replies `Stale` to every claim.
    rejects_claims: bool,
    /// How many requests the store has received.
    requests: u32,
    last_claim: u64,
    last_task: u32,
    largest_token: Option<Token>,
    /// The claims that the store expired early. The guarantees do not cover them.
    ended_early: Vec<ClaimId>,
}

struct Process {
    options: QueueOptions,
    queue: LocalQueue<u32, Timeout>,
    waiting: BTreeMap<u32, Ticket>,
    /// The last one has the lock. The others were lost, and their tasks have not noticed yet.
    holds: Vec<TaskHold>,
    failed: Vec<(u32, Failed<Timeout>)>,
    lost: Vec<LossReason>,
    released: Vec<Released<Timeout>>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
struct TaskHold {
    task: u32,
    claim: ClaimId,
    token: Token,
}

enum Message {
    ToStore(ClaimId, PermitRequest, Request),
    ToClient(ClaimId, Input<Timeout>),
}

fn lock() -> ResourceName {
    ResourceName::new("r").unwrap()
}

fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

fn options(policy: HoldPolicy) -> QueueOptions {
    QueueOptions {
        want: PermitRequest::MUTEX,
        policy,
        confirmation: Confirmation::None,
        timing: Timing::default(),
        waits: true,
        full_ttl: false,
        may_renew_later: false,
    }
}

impl Simulation {
    fn new(processes: usize) -> Simulation {
        Simulation::with_options(&alloc::vec![options(HoldPolicy::with_ttl(TTL)); processes])
    }

    fn with_options(processes: &[QueueOptions]) -> Simulation {
        Simulation {
            now: Instant::from_nanos(1_000_000_000_000),
            store: Table::default(),
            processes: processes.iter().copied().map(Process::new).collect(),
            messages: BTreeMap::new(),
            last_message: 0,
            latency: Duration::from_micros(100),
            frozen: false,
            rejects_claims: false,
            requests: 0,
            last_claim: 0,
            last_task: 0,
            largest_token: None,
            ended_early: Vec::new(),
        }
    }

    /// Adds a task that waits without a timeout, and returns its number.
    fn join(&mut self, process: usize) -> u32 {
        self.join_until(process, Instant::FAR)
    }

    fn join_until(&mut self, process: usize, deadline: Instant) -> u32 {
        self.last_task += 1;
        let task = self.last_task;
        let ticket = self.processes[process].queue.join(self.now, task, deadline);
        self.processes[process].waiting.insert(task, ticket);
        self.settle(process);
        task
    }

    fn leave(&mut self, process: usize, task: u32) {
        let ticket = self.processes[process]
            .waiting
            .remove(&task)
            .expect("the task waits");
        assert_eq!(
            self.processes[process].queue.leave(self.now, ticket),
            Some(task)
        );
        self.settle(process);
    }

    /// Releases the oldest hold of the process. Returns true if the lock was handed off.
    fn release(&mut self, process: usize) -> bool {
        let hold = self.processes[process].holds.remove(0);
        let handed_off = self.processes[process]
            .queue
            .release(self.now, hold.claim, true);
        self.settle(process);
        handed_off
    }

    /// Passes an input to the claim of the process's current hold.
    fn input(&mut self, process: usize, input: Input<Timeout>) {
        let claim = self.hold(process).claim;
        self.processes[process].queue.handle(self.now, claim, input);
        self.settle(process);
    }

    /// The number of the task that holds.
    fn holder(&self, process: usize) -> Option<u32> {
        self.processes[process].holds.last().map(|hold| hold.task)
    }

    fn hold(&self, process: usize) -> TaskHold {
        *self.processes[process].holds.last().expect("a task holds")
    }

    /// How many claims wait in the store.
    fn waiters(&self) -> usize {
        self.store.inspect(self.now, &lock()).waiters.len()
    }

    fn advance(&mut self, duration: Duration) {
        let end = self.now + duration;
        while self.step(end) {}
        self.now = end;
    }

    /// Runs until `condition` is true, for a minute at most.
    fn run_until(&mut self, description: &str, condition: impl Fn(&Simulation) -> bool) {
        let end = self.now + Duration::from_mins(1);
        while !condition(self) {
            assert!(self.step(end), "timed out waiting for {description}");
        }
    }

    /// Advances to the next event, unless that is after `end`.
    fn step(&mut self, end: Instant) -> bool {
        let message = self.messages.first_key_value().map(|((at, _), _)| *at);
        let wake = self
            .processes
            .iter()
            .enumerate()
            .filter_map(|(at, process)| Some((process.queue.poll_wake()?, at)))
            .min();
        let next = message.into_iter().chain(wake.map(|(at, _)| at)).min();
        let Some(next) = next.filter(|next| *next <= end) else {
            return false;
        };
        self.now = next.max(self.now);
        if message == Some(next) {
            let (_, message) = self.messages.pop_first().expect("a message is due");
            self.deliver(message);
        } else if let Some((_, process)) = wake {
            self.processes[process].queue.tick(self.now);
            self.settle(process);
        }
        true
    }

    fn deliver(&mut self, message: Message) {
        match message {
            Message::ToStore(..) if self.frozen => {}
            Message::ToStore(claim, want, request) => self.serve(claim, want, request),
            Message::ToClient(claim, input) => {
                let process = claim.client() as usize;
                self.processes[process].queue.handle(self.now, claim, input);
                self.settle(process);
            }
        }
    }

    fn serve(&mut self, claim: ClaimId, want: PermitRequest, request: Request) {
        self.requests += 1;
        let terms = Holder::<Timeout>::new(
            self.processes[claim.client() as usize].holder_params(claim),
            self.now,
        )
        .terms();
        let reply = match request.verb {
            Verb::Claim(_) if self.rejects_claims => Reply::Claim(Ok(ClaimReply::Stale)),
            Verb::Claim(ask) => {
                let outcome = self
                    .store
                    .claim(
                        self.now,
                        &lock(),
                        &ClaimRequest {
                            claim,
                            want,
                            terms,
                            ask,
                        },
                    )
                    .unwrap();
                Reply::Claim(Ok(self.notify_others(outcome)))
            }
            Verb::Renew { detached, tokens } => {
                let outcome = self.store.renew(
                    self.now,
                    &lock(),
                    &RenewRequest {
                        claim,
                        want,
                        terms,
                        detached,
                        tokens,
                    },
                );
                Reply::Renew(Ok(self.notify_others(outcome)))
            }
            Verb::Release { keep } => {
                let outcome =
                    self.store
                        .release(self.now, &lock(), claim, ReleaseMode::Own { keep });
                Reply::Release(Ok(self.notify_others(outcome)))
            }
        };
        self.send(Message::ToClient(claim, Input::Reply(request.no, reply)));
    }

    fn revoke(&mut self, claim: ClaimId) {
        let outcome = self
            .store
            .release(self.now, &lock(), claim, ReleaseMode::Revoke);
        self.notify_others(outcome);
    }

    /// Expires every lease in the store early, as a flush would.
    fn expire(&mut self) {
        self.ended_early.extend(
            self.store
                .inspect(self.now, &lock())
                .holders
                .iter()
                .map(|holder| holder.claim),
        );
        let grants = self.store.expire(self.now, &lock());
        self.send_grants(grants);
    }

    fn notify_others<R>(&mut self, outcome: Outcome<R>) -> R {
        self.send_grants(outcome.grants);
        for claim in outcome.revoked {
            self.send(Message::ToClient(claim, Input::Revoked));
        }
        outcome.reply
    }

    fn send_grants(&mut self, grants: Vec<Grant>) {
        for grant in grants {
            self.send(Message::ToClient(grant.claim, Input::Granted(grant)));
        }
    }

    fn send(&mut self, message: Message) {
        self.last_message += 1;
        self.messages
            .insert((self.now + self.latency, self.last_message), message);
    }

    /// Executes the requests and events of a process's queue until there are none left.
    fn settle(&mut self, index: usize) {
        loop {
            let process = &mut self.processes[index];
            if process.queue.needs_claim() {
                self.last_claim += 1;
                let claim = ClaimId::new(index as u64, self.last_claim);
                process
                    .queue
                    .start_claim(self.now, claim, self.last_claim << 40);
            } else if let Some((claim, request)) = process.queue.poll_request(self.now) {
                let want = process.options.want;
                self.send(Message::ToStore(claim, want, request));
            } else if let Some(event) = process.queue.poll_event() {
                self.on_event(index, event);
            } else {
                return;
            }
        }
    }

    fn on_event(&mut self, index: usize, event: QueueEvent<u32, Timeout>) {
        match event {
            QueueEvent::Granted { task, claim, token } => {
                if !self.ended_early.contains(&claim) {
                    self.check_grant(token);
                }
                let process = &mut self.processes[index];
                let first = process.waiting.pop_first().map(|(task, _)| task);
                assert_eq!(first, Some(task), "the task that has waited longest holds");
                process.holds.push(TaskHold { task, claim, token });
            }
            QueueEvent::Failed { task, why } => {
                let process = &mut self.processes[index];
                assert!(
                    process.waiting.remove(&task).is_some(),
                    "a task is notified once, and never after it has left"
                );
                process.failed.push((task, why));
            }
            QueueEvent::Claim(_, holder::Event::Lost(reason)) => {
                self.processes[index].lost.push(reason)
            }
            QueueEvent::Claim(_, holder::Event::Released(result)) => {
                self.processes[index].released.push(result)
            }
            QueueEvent::Claim(..) | QueueEvent::PassedOn(_) => {}
        }
    }

    fn check_grant(&mut self, token: Token) {
        let holds = self
            .processes
            .iter()
            .flat_map(|process| process.holds.iter().map(move |hold| (process, hold)));
        for (process, hold) in holds.filter(|(_, hold)| !self.ended_early.contains(&hold.claim)) {
            let deadline = process.queue.claim(hold.claim).and_then(Holder::deadline);
            assert!(
                deadline.is_none_or(|deadline| deadline <= self.now),
                "two tasks hold: {hold:?} and {token:?}"
            );
        }
        let largest = self.largest_token;
        assert!(
            largest < Some(token),
            "tokens must increase: {largest:?}, then {token:?}"
        );
        self.largest_token = Some(token);
    }

    /// Runs until all claims have finished, and checks that the queues and the store are empty.
    fn assert_drained(&mut self) {
        self.run_until("the end of every claim", |sim| {
            sim.processes
                .iter()
                .all(|process| process.queue.claims.is_empty())
        });
        for process in &self.processes {
            assert_eq!(
                (process.queue.stage, process.queue.poll_wake()),
                (Stage::Idle, None)
            );
        }
        // Wait out any cooldown from `min_hold`.
        self.advance(TTL);
        let grants = self.store.sweep(self.now);
        assert_eq!((grants.len(), self.store.len()), (0, 0));
    }
}

impl Process {
    fn new(options: QueueOptions) -> Process {
        Process {
            options,
            queue: LocalQueue::new(options),
            waiting: BTreeMap::new(),
            holds: Vec::new(),
            failed: Vec::new(),
            lost: Vec::new(),
            released: Vec::new(),
        }
    }

    fn holder_params(&self, claim: ClaimId) -> Start {
        let QueueOptions {
            want,
            policy,
            confirmation,
            timing,
            full_ttl,
            may_renew_later,
            ..
        } = self.options;
        Start {
            claim,
            want,
            policy,
            confirmation,
            timing,
            wait: Wait::Once,
            full_ttl,
            may_renew_later,
            spare: 0,
            pause: Duration::ZERO,
            seed: 0,
        }
    }
}
