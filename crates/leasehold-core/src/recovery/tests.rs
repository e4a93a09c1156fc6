//! Single rules, and random orders of events between a client and a model of its server.

use super::{Check, Claims, PING_INTERVAL, Participant, Route, Step};
use crate::time::Instant;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::time::Duration;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

const START: Instant = Instant::from_nanos(1_000_000_000);
const RENEW_ALL: Step = Step::Renew {
    except_restored_in: None,
};

/// Returns the steps that are due at `now`.
fn steps(participant: &mut Participant, now: Instant, claims: Claims) -> Vec<Step> {
    let due = core::iter::repeat_with(|| participant.poll(now, claims));
    due.take_while(|step| !matches!(step, Step::WaitUntil(_)))
        .collect()
}

fn connected(is_subscribed: bool) -> Participant {
    let mut participant = Participant::default();
    participant.on_connect(is_subscribed);
    assert_eq!(steps(&mut participant, START, Claims::None), []);
    participant
}

#[test]
fn older_reply_does_not_end_a_newer_pause() {
    let mut participant = connected(true);
    participant.on_roll_call(1);
    let older = participant.begin_check();
    participant.on_roll_call(2);

    assert!(!participant.on_closed(older));
    assert!(participant.on_closed(participant.begin_check()));
}

#[test]
fn roll_calls_of_several_servers_are_all_answered() {
    let mut participant = connected(true);

    participant.on_roll_call(1);
    participant.on_roll_call(2);

    assert!(participant.is_called(1) && participant.is_called(2) && !participant.is_called(3));
}

#[test]
fn checks_back_off_to_ten_per_second() {
    let mut participant = connected(true);
    participant.on_alarm();
    let mut now = START;
    let mut delays = Vec::new();

    while delays.len() < 9 {
        if let Step::WaitUntil(at) = participant.poll(now, Claims::Waiting) {
            delays.push(at.since(now).as_millis());
            now = at;
        }
    }

    assert_eq!(delays, [1, 2, 4, 8, 16, 32, 64, 100, 100]);
}

#[test]
fn restored_holds_are_not_renewed() {
    let mut participant = connected(true);
    participant.on_open(7);
    // A client hears the roll call of the recovery that it has opened itself.
    participant.on_roll_call(7);
    participant.on_closed(participant.begin_check());

    let except_restored_in = Some(7);
    assert_eq!(
        steps(&mut participant, START, Claims::Holding),
        [Step::Renew { except_restored_in }]
    );
}

#[test]
fn only_a_client_without_roll_calls_takes_a_late_ping_for_a_stop() {
    let late = START + PING_INTERVAL * 3;

    assert_eq!(
        steps(&mut connected(true), late, Claims::Holding),
        [Step::Ping]
    );
    assert_eq!(
        steps(&mut connected(false), late, Claims::Holding),
        [Step::Ping, RENEW_ALL]
    );
    assert_eq!(
        steps(
            &mut connected(false),
            START + PING_INTERVAL,
            Claims::Holding
        ),
        [Step::Ping]
    );
}

#[test]
fn client_listens_until_an_interval_has_passed_without_a_request() {
    let mut participant = connected(true);
    let mut now = START;

    for _ in 0..3 {
        assert_eq!(participant.on_request(), Route::Any);
        now = now + PING_INTERVAL;
        assert_eq!(steps(&mut participant, now, Claims::None), []);
    }
    now = now + PING_INTERVAL;
    assert_eq!(
        steps(&mut participant, now, Claims::None),
        [Step::Unsubscribe]
    );

    assert_eq!(participant.on_request(), Route::Subscribe);
    assert_eq!(participant.on_request(), Route::BehindSubscription);
    participant.on_subscribed();
    assert_eq!(participant.on_request(), Route::Any);
}

#[test]
fn denied_client_neither_pauses_nor_pings() {
    let mut participant = connected(true);
    participant.on_alarm();

    participant.deny();
    participant.on_roll_call(1);

    assert!(!participant.is_paused());
    assert_eq!(
        steps(&mut participant, START + PING_INTERVAL, Claims::Holding),
        []
    );
}

#[derive(Clone, Copy, Debug)]
enum Event {
    /// The server loses its data, and opens a recovery.
    Loss,
    /// The server closes its recovery, whether the client has restored its hold or not.
    Close,
    Reconnect,
    Acquire,
    Release,
    Poll,
    /// The server executes the client's next request.
    Execute,
    /// The client reads the server's next message.
    Receive,
    Wait(u64),
}

enum Request {
    Check(Check),
    Restore(u64),
    Acquire,
    Renew,
    Subscribe,
    Unsubscribe,
}

enum Message {
    RollCall(u64),
    Open(u64),
    Closed(Check),
    Restored(u64),
    Granted,
    Lost,
    Subscribed,
}

/// A client with at most one hold, its server, and the connection between them.
#[derive(Default)]
struct World {
    participant: Participant,
    elapsed: Duration,
    claims: Option<Claims>,
    restored_in: Option<u64>,
    requests: VecDeque<Request>,
    messages: VecDeque<Message>,

    recoveries: u64,
    open: Option<u64>,
    has_listener: bool,
    has_lock: bool,
}

impl World {
    fn play(&mut self, event: Event) {
        match event {
            Event::Loss => {
                self.recoveries += 1;
                self.open = Some(self.recoveries);
                assert!(self.has_listener || !self.has_lock || self.claims.is_none());
                self.has_lock = false;
                if self.has_listener {
                    self.messages.push_back(Message::RollCall(self.recoveries));
                }
            }
            Event::Close => self.open = None,
            Event::Reconnect => self.reconnect(),
            Event::Acquire if self.claims.is_none() && self.requests.is_empty() => {
                self.claims = Some(Claims::Waiting);
                if self.participant.on_request() == Route::Subscribe {
                    self.requests.push_back(Request::Subscribe);
                }
                self.requests.push_back(Request::Acquire);
            }
            Event::Release if self.claims == Some(Claims::Holding) && self.is_quiet() => {
                (self.claims, self.has_lock) = (None, false);
            }
            Event::Acquire | Event::Release => {}
            Event::Poll => self.poll(),
            Event::Execute => self.execute(),
            Event::Receive => self.receive(),
            Event::Wait(millis) => self.elapsed += Duration::from_millis(millis),
        }
    }

    fn is_quiet(&self) -> bool {
        self.requests.is_empty() && self.messages.is_empty()
    }

    fn reconnect(&mut self) {
        self.requests.clear();
        self.messages.clear();
        self.claims.take_if(|claims| *claims == Claims::Waiting);

        self.has_listener = true;
        self.participant.on_connect(true);
        if let Some(id) = self.open {
            self.participant.on_open(id);
        }
    }

    fn poll(&mut self) {
        let claims = self.claims.unwrap_or(Claims::None);
        let request = match self.participant.poll(START + self.elapsed, claims) {
            Step::Check => Request::Check(self.participant.begin_check()),
            Step::Renew { except_restored_in }
                if self.restored_in.is_none() || self.restored_in != except_restored_in =>
            {
                Request::Renew
            }
            Step::Subscribe => Request::Subscribe,
            Step::Unsubscribe => Request::Unsubscribe,
            Step::Renew { .. } | Step::Ping | Step::WaitUntil(_) => return,
        };
        self.requests.push_back(request);
    }

    fn execute(&mut self) {
        let message = match self.requests.pop_front() {
            Some(Request::Check(check)) => self.open.map_or(Message::Closed(check), Message::Open),
            Some(Request::Restore(id)) if self.open == Some(id) => {
                self.has_lock = true;
                Message::Restored(id)
            }
            Some(Request::Acquire) if self.open.is_none() => {
                self.has_lock = true;
                Message::Granted
            }
            Some(Request::Acquire | Request::Renew) if !self.has_lock => Message::Lost,
            Some(Request::Subscribe) => {
                self.has_listener = true;
                Message::Subscribed
            }
            Some(Request::Unsubscribe) => return self.has_listener = false,
            _ => return,
        };
        self.messages.push_back(message);
    }

    fn receive(&mut self) {
        match self.messages.pop_front() {
            Some(Message::RollCall(id)) => {
                self.participant.on_roll_call(id);
                assert!(self.participant.is_paused() && self.participant.is_called(id));
            }
            Some(Message::Open(id)) => {
                self.participant.on_open(id);
                if self.claims == Some(Claims::Holding) {
                    self.requests.push_back(Request::Restore(id));
                }
            }
            Some(Message::Closed(check)) => {
                self.participant.on_closed(check);
            }
            Some(Message::Restored(id)) => self.restored_in = Some(id),
            Some(Message::Granted) if !self.participant.is_paused() => {
                (self.claims, self.restored_in) = (Some(Claims::Holding), None);
            }
            Some(Message::Granted | Message::Lost) => self.claims = None,
            Some(Message::Subscribed) => self.participant.on_subscribed(),
            None => {}
        }
    }

    /// Lets the client and the server run for a second, without further faults.
    fn settle(&mut self) {
        for _ in 0..10 {
            self.play(Event::Wait(100));
            self.poll();
            while !self.is_quiet() {
                self.execute();
                self.receive();
            }
        }
    }
}

fn event() -> impl Strategy<Value = Event> {
    prop_oneof![
        1 => Just(Event::Loss),
        2 => Just(Event::Close),
        1 => Just(Event::Reconnect),
        3 => Just(Event::Acquire),
        1 => Just(Event::Release),
        6 => Just(Event::Poll),
        6 => Just(Event::Execute),
        6 => Just(Event::Receive),
        3 => (0..1500u64).prop_map(Event::Wait),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 3000,
        rng_seed: RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn holder_restores_its_lock_or_learns_of_the_loss(
        events in prop::collection::vec(event(), 0..120),
        is_late in any::<bool>(),
    ) {
        let mut world = World::default();
        world.reconnect();
        for event in events {
            world.play(event);
        }

        if !is_late {
            world.settle();
        }
        world.play(Event::Close);
        world.settle();

        prop_assert!(!world.participant.is_paused());
        prop_assert!(world.has_lock || world.claims != Some(Claims::Holding));

        // A client without claims delays no later recovery.
        world.play(Event::Release);
        for _ in 0..3 {
            world.settle();
        }
        prop_assert!(!world.has_listener);
    }
}
