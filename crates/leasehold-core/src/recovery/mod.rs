//! One client's part in the *recoveries* of one server.
//!
//! After a loss of data, a server opens a recovery: it grants nothing for a while, and holders
//! restore their locks. The server decides when that begins and ends. A [`Participant`] decides
//! what its client does about it:
//!
//! - An *alarm* is a reason to suspect a recovery. It *pauses* the client's claims on that server.
//! - A *check* asks the server. Only one that began after the last alarm ends the pause.
//! - A *roll call* announces a recovery, which waits for the answer of each listener. So a client
//!   listens only while it has claims.
//! - A holder *pings* its server, since a dead host sends no reset.
//! - A client that may have missed a recovery renews its holds at once, and so learns of a loss.

#[cfg(test)]
mod tests;

use crate::time::Instant;
use alloc::vec::Vec;
use core::mem;
use core::time::Duration;

/// How often a holder pings its server.
pub const PING_INTERVAL: Duration = Duration::from_secs(1);

/// The shortest pause that waits for holders without a roll call. A client that has sent no ping
/// for this long may have missed one.
const MIN_PAUSE: Duration = Duration::from_secs(2);

/// The bounds of the delay between two checks during a pause. It doubles each time.
const MIN_CHECK_DELAY: Duration = Duration::from_millis(1);
const MAX_CHECK_DELAY: Duration = Duration::from_millis(100);

/// What a client knows about the recoveries of one server.
#[derive(Debug, Default)]
pub struct Participant {
    mode: Mode,
    /// Counts the alarms, so that an older reply does not end a newer pause.
    alarms: u64,
    /// The recoveries that have counted this client as a listener, since its last pause ended.
    roll_calls: Vec<u64>,
    /// The recovery that was last found open, unless a later one may have followed it.
    latest: Option<u64>,
    /// True if a recovery may have closed without some of this client's holds.
    may_have_missed: bool,
    subscription: Subscription,
    /// True if a request was made since the last ping was due.
    was_used: bool,
    /// When the last ping or check was due, or `None` before the first poll.
    asked_at: Option<Instant>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Mode {
    /// No recovery is known to be open.
    #[default]
    Granting,
    /// Claims wait, and grants are discarded.
    Paused {
        /// `None` if a check is due at once.
        next_check: Option<Instant>,
        check_delay: Duration,
    },
    /// The server rejects the requests of a recovery, so the client locks without them.
    Denied,
}

/// Whether the client is subscribed to the roll call.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Subscription {
    /// The server or a proxy does not allow it.
    Impossible,
    Off,
    Requested,
    #[default]
    On,
}

/// A check that is under way.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Check {
    alarms: u64,
}

/// What a client has on a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Claims {
    /// Nothing that a recovery would need.
    None,
    /// Claims, none of which holds its lock.
    Waiting,
    /// At least one hold.
    Holding,
}

/// How to send a request, so that the roll call of any later recovery reaches the client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Route {
    /// On any connection.
    Any,
    /// On the connection whose subscription is still unconfirmed.
    BehindSubscription,
    /// Subscribe, and send the request behind that.
    Subscribe,
}

/// What to do next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Ask the server whether a recovery is open, and if so, restore the holds.
    Check,
    /// Renew each hold at once, except those that were restored in this recovery.
    Renew {
        /// The ID of that recovery, if there was one.
        except_restored_in: Option<u64>,
    },
    /// Send a request whose reply shows a loss of data.
    Ping,
    /// Start to listen for the roll call.
    Subscribe,
    /// Stop listening for it.
    Unsubscribe,
    /// Nothing is due before this time, or the next event.
    WaitUntil(Instant),
}

impl Participant {
    /// True while claims must wait, and grants must be discarded.
    pub fn is_paused(&self) -> bool {
        matches!(self.mode, Mode::Paused { .. })
    }

    /// True if the client locks without recoveries on this server.
    pub fn is_denied(&self) -> bool {
        self.mode == Mode::Denied
    }

    /// False if no roll call can reach this client.
    pub fn can_listen(&self) -> bool {
        self.subscription != Subscription::Impossible
    }

    /// True if the recovery `id` waits for this client's answer.
    pub fn is_called(&self, id: u64) -> bool {
        self.roll_calls.contains(&id)
    }

    /// The connection for roll calls and pings is new. Anything may have happened since the last.
    pub fn on_connect(&mut self, is_subscribed: bool) {
        self.allow();
        self.suspect_missed_recovery();
        self.was_used = true;
        self.subscription = if is_subscribed {
            Subscription::On
        } else {
            Subscription::Impossible
        };
    }

    /// A recovery may be open.
    pub fn on_alarm(&mut self) {
        self.alarms += 1;
        if self.mode == Mode::Granting {
            self.mode = Mode::Paused {
                next_check: None,
                check_delay: MIN_CHECK_DELAY,
            };
        }
    }

    /// The recovery `id` was announced. It may be another server's, or be over by now.
    pub fn on_roll_call(&mut self, id: u64) {
        self.on_alarm();
        let Mode::Paused { next_check, .. } = &mut self.mode else {
            return;
        };

        *next_check = None;
        self.roll_calls.push(id);
        if self.latest != Some(id) {
            self.suspect_missed_recovery();
        }
    }

    /// Call this before the request of a check is sent.
    pub fn begin_check(&self) -> Check {
        Check {
            alarms: self.alarms,
        }
    }

    /// The server has said that the recovery `id` is open.
    pub fn on_open(&mut self, id: u64) {
        self.on_alarm();
        self.may_have_missed = true;
        self.latest = Some(id);
    }

    /// The server has said that no recovery is open. Returns false if the pause goes on, since an
    /// alarm has followed the request.
    pub fn on_closed(&mut self, check: Check) -> bool {
        if self.is_paused() && check.alarms == self.alarms {
            self.mode = Mode::Granting;
            self.roll_calls.clear();
        }
        !self.is_paused()
    }

    /// Gives up on recoveries, until the next connection or [`Participant::allow`].
    pub fn deny(&mut self) {
        self.mode = Mode::Denied;
        self.roll_calls.clear();
    }

    /// The reason for a denial may be gone.
    pub fn allow(&mut self) {
        if self.is_denied() {
            self.mode = Mode::Granting;
        }
    }

    /// A request that may lead to a hold is about to be sent.
    pub fn on_request(&mut self) -> Route {
        self.was_used = true;
        match self.subscription {
            Subscription::Impossible | Subscription::On => Route::Any,
            Subscription::Requested => Route::BehindSubscription,
            Subscription::Off => {
                self.subscription = Subscription::Requested;
                Route::Subscribe
            }
        }
    }

    /// The request to subscribe was confirmed. If it fails, the client must reconnect.
    pub fn on_subscribed(&mut self) {
        if self.subscription == Subscription::Requested {
            self.subscription = Subscription::On;
        }
    }

    /// Returns the next step, which counts as taken. Call it while the server is connected.
    pub fn poll(&mut self, now: Instant, claims: Claims) -> Step {
        let claims = if self.is_denied() {
            Claims::None
        } else {
            claims
        };

        // A listener that was stopped finds the roll call in its socket.
        let silence = now.since(*self.asked_at.get_or_insert(now));
        if silence >= MIN_PAUSE && !self.can_listen() {
            self.suspect_missed_recovery();
        }

        if let Mode::Paused {
            next_check,
            check_delay,
        } = &mut self.mode
        {
            if let Some(at) = next_check.filter(|at| now < *at) {
                return Step::WaitUntil(at);
            }
            *next_check = Some(now + *check_delay);
            *check_delay = MAX_CHECK_DELAY.min(*check_delay * 2);
            self.asked_at = Some(now);
            return Step::Check;
        }

        // A hold can also arrive without a request, as when a Cluster moves its slot.
        if claims != Claims::None && self.subscription == Subscription::Off {
            self.subscription = Subscription::Requested;
            self.suspect_missed_recovery();
            return Step::Subscribe;
        }

        if silence >= PING_INTERVAL {
            self.asked_at = Some(now);
            if let Some(step) = self.step_of_interval(claims) {
                return step;
            }
        }

        if mem::take(&mut self.may_have_missed) && claims == Claims::Holding {
            return Step::Renew {
                except_restored_in: self.latest,
            };
        }
        Step::WaitUntil(self.asked_at.unwrap_or(now) + PING_INTERVAL)
    }

    /// What is due at the end of each ping interval.
    fn step_of_interval(&mut self, claims: Claims) -> Option<Step> {
        let was_used = mem::take(&mut self.was_used);
        match claims {
            Claims::Holding => Some(Step::Ping),
            Claims::None if !was_used && self.subscription == Subscription::On => {
                self.subscription = Subscription::Off;
                Some(Step::Unsubscribe)
            }
            _ => None,
        }
    }

    /// A recovery may have taken place since the last restore.
    fn suspect_missed_recovery(&mut self) {
        self.may_have_missed = true;
        self.latest = None;
    }
}
