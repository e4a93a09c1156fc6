//! The holder's invariants under random inputs.

use super::*;
use proptest::prelude::*;

/// A random action of the store or the caller.
#[derive(Clone, Debug)]
enum Step {
    Advance(u64),
    Reply(u8),
    DuplicateReply(u8),
    Push(u32),
    Input(u8),
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        4 => (0u64..2_000).prop_map(Step::Advance),
        6 => any::<u8>().prop_map(Step::Reply),
        1 => any::<u8>().prop_map(Step::DuplicateReply),
        1 => (0u32..6).prop_map(Step::Push),
        2 => any::<u8>().prop_map(Step::Input),
    ];
    prop::collection::vec(step, 1..120)
}

fn random_reply(verb: Verb, roll: u8, grant: Grant, block: Option<Block>) -> Reply<Fault> {
    let fault = [Fault::Down, Fault::Timeout, Fault::Down, Fault::Forbidden]
        [usize::from(roll >> 6)]
    .clone();
    match (verb, roll % 5) {
        (Verb::Claim(_), 0) => Reply::Claim(Err(fault)),
        (Verb::Claim(_), 1) => Reply::Claim(Ok(ClaimReply::Busy(blocker(u64::from(roll))))),
        (Verb::Claim(_), 2) => Reply::Claim(Ok(ClaimReply::Queued(blocker(u64::from(roll))))),
        (Verb::Claim(_), 3) if roll > 240 => Reply::Claim(Ok(ClaimReply::Stale)),
        (Verb::Claim(_), _) => Reply::Claim(Ok(ClaimReply::Granted(grant))),
        (Verb::Renew { .. }, 0) => Reply::Renew(Err(fault)),
        (Verb::Renew { .. }, 1) if roll > 200 => Reply::Renew(Ok(RenewReply::Lost)),
        (Verb::Renew { .. }, _) => Reply::Renew(Ok(RenewReply::Renewed(Renewed {
            bound: grant.bound,
            block,
            others_wait: roll.is_multiple_of(2),
        }))),
        (Verb::Release { .. }, 0) => Reply::Release(Err(fault)),
        (Verb::Release { .. }, 1) => Reply::Release(Ok(ReleaseReply::Absent)),
        (Verb::Release { .. }, _) => Reply::Release(Ok(ReleaseReply::Released)),
    }
}

struct InvariantChecker {
    sim: TimedHolder,
    in_flight: Vec<Request>,
    completed: Vec<Request>,
    deadline: Option<Instant>,
    released: bool,
    /// True from a hand-off until the next grant.
    in_hand_off: bool,
    last_token: Option<Token>,
    /// The store's token counter.
    counter: u64,
    events: Vec<Event<Fault>>,
}

impl InvariantChecker {
    fn step(&mut self, step: Step) {
        match step {
            Step::Advance(ms) => self.sim.now = self.sim.now + Duration::from_millis(ms),
            Step::Reply(roll) if !self.in_flight.is_empty() => {
                let request = self
                    .in_flight
                    .remove(usize::from(roll) % self.in_flight.len());
                self.completed.push(request);
                self.deliver_reply(request, roll);
            }
            Step::DuplicateReply(roll) if !self.completed.is_empty() => {
                let request = self.completed[usize::from(roll) % self.completed.len()];
                self.deliver_reply(request, roll);
            }
            Step::Push(no) => {
                let grant = self.sim.make_grant(LeaseSpan::FromClaim(ReqNo(no)));
                self.sim.handle(Input::Granted(grant));
            }
            Step::Input(roll) => {
                let input = match roll % 16 {
                    0 => Input::Cancel,
                    1 => Input::Release,
                    2 => Input::Revoked,
                    3 => Input::Detach,
                    4..=8 => Input::AskAgain,
                    // Only the task that holds the lock can hand it off.
                    9..=12
                        if self.sim.holder.token().is_some() && self.sim.holder.is_shareable() =>
                    {
                        Input::HandOn
                    }
                    13 | 14 => Input::Refresh,
                    _ => Input::Tick,
                };
                self.in_hand_off |= matches!(input, Input::HandOn);
                self.sim.handle(input);
            }
            Step::Reply(_) | Step::DuplicateReply(_) => {}
        }
        self.poll_and_check();
    }

    fn deliver_reply(&mut self, request: Request, roll: u8) {
        let grant = self.sim.make_grant(LeaseSpan::FromSend(TTL));
        let block = self.reserve_tokens(request.verb, roll);
        self.sim.handle(Input::Reply(
            request.no,
            random_reply(request.verb, roll, grant, block),
        ));
    }

    /// The tokens for a renewal: sometimes none, and sometimes from a counter that was reset.
    fn reserve_tokens(&mut self, verb: Verb, roll: u8) -> Option<Block> {
        let Verb::Renew { tokens, .. } = verb else {
            return None;
        };
        if roll % 32 == 3 {
            self.counter = u64::from(roll);
        }
        let first = token(self.counter + 1);
        self.counter += u64::from(tokens);
        (tokens > 0 && roll % 16 != 4).then_some(Block {
            first,
            count: tokens,
        })
    }

    fn poll_and_check(&mut self) {
        self.sim.handle(Input::Tick);
        for event in self.sim.events() {
            assert!(
                !self.events.contains(&Event::Done),
                "event after Done: {event:?}"
            );
            if let Event::Granted(token) = event {
                let is_terminal = |earlier: &Event<Fault>| {
                    matches!(earlier, Event::Failed(_) | Event::Lost(_) | Event::Detached)
                };
                assert!(
                    !self.events.iter().any(is_terminal),
                    "grant after the claim ended"
                );
                assert!(!self.released, "grant after a release was sent");
                assert!(
                    self.last_token.is_none() || core::mem::take(&mut self.in_hand_off),
                    "each hold is reported once"
                );
                let last = self.last_token;
                assert!(
                    last < Some(token),
                    "tokens must increase: {last:?}, then {token}"
                );
                assert_eq!(self.sim.holder.token(), Some(token));
                self.last_token = Some(token);
            }
            self.events.push(event);
        }
        self.check_deadline();
        self.take_requests();
        if let Some(wake) = self.sim.holder.poll_wake() {
            assert!(!self.events.contains(&Event::Done));
            assert!(wake > self.sim.now, "no work is overdue");
        }
    }

    fn check_deadline(&mut self) {
        let deadline = self.sim.holder.deadline();
        if let (Some(before), Some(after)) = (self.deadline, deadline) {
            assert!(after >= before, "a deadline never moves back");
        }
        assert!(
            deadline.is_none_or(|deadline| deadline > self.sim.now),
            "a loss is reported in time"
        );
        self.deadline = deadline;
    }

    fn take_requests(&mut self) {
        let granted = self
            .events
            .iter()
            .any(|event| matches!(event, Event::Granted(_)));
        if let Some(request) = self.sim.maybe_request() {
            let same_verb = |pending: &Request| {
                core::mem::discriminant(&pending.verb) == core::mem::discriminant(&request.verb)
                    && self.sim.holder.is_awaiting(pending.no)
            };
            assert!(
                !self.in_flight.iter().any(same_verb),
                "one request in flight per verb"
            );
            match request.verb {
                Verb::Claim(_) => {
                    assert!(!granted && !self.released, "claim after grant or release")
                }
                Verb::Renew { .. } => assert!(!self.released, "no renewal after a release"),
                Verb::Release { .. } => self.released = true,
            }
            self.in_flight.push(request);
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 1000, ..ProptestConfig::default() })]

    #[test]
    fn invariants_hold_for_random_inputs(steps in steps(), once in any::<bool>(), full in any::<bool>(), fixed in any::<bool>()) {
        let wait = if once { Wait::Once } else { Wait::Until(Instant::from_nanos(1_030_000_000_000)) };
        let renew = if fixed { Renewal::Off } else { Renewal::Auto };
        let sim = TimedHolder::new(wait, HoldPolicy { renew, ..HoldPolicy::with_ttl(TTL) }, full);
        let mut checker = InvariantChecker {
            sim,
            in_flight: Vec::new(),
            completed: Vec::new(),
            deadline: None,
            released: false,
            in_hand_off: false,
            last_token: None,
            counter: 7,
            events: Vec::new(),
        };
        checker.poll_and_check();
        for step in steps {
            checker.step(step);
        }
        // The store stops replying and the caller cancels: the holder must finish by itself.
        checker.sim.handle(Input::Cancel);
        checker.poll_and_check();
        let mut rounds = 0;

        while let Some(wake) = checker.sim.holder.poll_wake() {
            checker.sim.now = checker.sim.now.max(wake);
            checker.poll_and_check();
            rounds += 1;
            prop_assert!(rounds < 1_000, "the holder finishes by itself");
        }

        prop_assert_eq!(checker.events.iter().filter(|event| **event == Event::Done).count(), 1);
    }
}
