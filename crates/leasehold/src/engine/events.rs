//! The events that an engine reports to the library, and their delivery.
//!
//! The driver calls `Engine::send` while it holds the mutex of the claim's queue; the claim is then
//! said to be *locked*. Delivering an event takes a queue's mutex too, so an event that the engine
//! emits during that call would deadlock. `DeferEvents` keeps such events in a thread-local queue
//! until the mutex is unlocked.

use super::Reply;
use super::overload_marks::OverloadMarks;
use super::task_counts::TaskCounts;
use super::usage::UsageCounter;
use leasehold_core::{ClaimId, Grant, ReqNo, ResourceName};
use std::cell::RefCell;
use std::collections::VecDeque;
use std::fmt;
use std::sync::{Arc, Mutex};
use std::thread;

/// An event that an engine reports.
#[derive(Clone, Debug)]
pub enum Event {
    /// The reply to a request.
    Reply {
        /// The claim that sent the request.
        claim: ClaimId,
        /// The number of the request.
        number: ReqNo,
        /// The store's reply.
        reply: Reply,
    },
    /// The lock was granted to a waiter.
    Granted(Grant),
    /// The claim must resend its request, after a reconnect or a possible change of the resource.
    AskAgain(ClaimId),
    /// An operator revoked the hold or the queue entry.
    Revoked(ClaimId),
    /// The store has lost the hold.
    Lost(ClaimId),
    /// The store may have lost the hold, so it must be renewed at once.
    MayBeLost(ClaimId),
    /// The store may have lost the hold, and has it again.
    Restored(ClaimId),
    /// One of several servers failed a request of this claim. The others may have served it.
    ServerFailed(ClaimId, Arc<str>),
    /// The store is down, and the hold only excludes other tasks of this process. This happens only
    /// with the fallback `LocalUnsafe`.
    Unprotected(ClaimId),
    /// The waiter is next in line for a hot lock, and may extend its queue entry. A claim that
    /// awaits the reply to its release stands for this client's next claim.
    NextInLine(ClaimId),
    /// The claim expects a different number of permits than the resource has. One event per claim
    /// is enough, and exclusive claims need none.
    Capacity {
        /// The claim that disagrees.
        claim: ClaimId,
        /// The number of permits that the resource has.
        in_use: u32,
    },
    /// The reply to the claim will take long, so its slot in the client's window can serve another
    /// lock.
    Parked(ClaimId, Parked),
    /// The lock may be overloaded.
    Symptom(ResourceName, Symptom),
}

impl Event {
    /// True if the event is never deferred. An engine may send it while it holds any mutex, so its
    /// receiver must not lock a queue or call an engine.
    pub fn is_immediate(&self) -> bool {
        matches!(
            self,
            Event::Capacity { .. } | Event::Parked(..) | Event::Symptom(..)
        )
    }
}

/// Delivers the events of one engine. Clones share the receiver.
///
/// An engine may use it anywhere, even inside [`Engine::send`](super::Engine::send), but only
/// for [immediate](Event::is_immediate) events while holding a mutex that `send` takes. Events may
/// be delayed, duplicated or lost: the library resends its requests on a timer.
#[derive(Clone)]
pub struct EventSender {
    deliver: Arc<dyn Fn(Event) + Send + Sync>,
    monitoring: Arc<Monitoring>,
    read_only: bool,
}

/// Why a reply may take long although the store is not overloaded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Parked {
    /// The store has executed the request, and its replicas or its disk have yet to confirm it.
    UntilDurable,
    /// The request waits for other writers of the same lock's record.
    BehindWriters,
}

/// A sign that a lock may be overloaded.
#[derive(Clone, Copy, Debug)]
pub enum Symptom {
    /// The store has shown the lock as busy to a request that may delay later ones.
    Busy,
    /// No task has taken a grant, or a withdrawal has competed with other writes.
    WastedWrite,
}

/// Data for monitors, shared by the driver and the engine of one client.
#[derive(Debug, Default)]
pub(crate) struct Monitoring {
    pub(crate) usage: UsageCounter,
    pub(crate) overload_marks: OverloadMarks,
    pub(crate) task_counts: TaskCounts,
    /// How many locks the latest `Client::list` has read, and the total.
    pub(crate) list_progress: Mutex<(usize, usize)>,
}

thread_local! {
    /// Events that wait until this thread has unlocked its claim; `None` while it has none locked.
    static DEFERRED: RefCell<Option<VecDeque<(EventSender, Event)>>> = const { RefCell::new(None) };
}

impl EventSender {
    /// Creates a sender that passes each event to `deliver`.
    pub fn new(deliver: impl Fn(Event) + Send + Sync + 'static) -> EventSender {
        EventSender {
            deliver: Arc::new(deliver),
            monitoring: Arc::default(),
            read_only: false,
        }
    }

    pub(crate) fn with_monitoring(self, monitoring: Arc<Monitoring>) -> EventSender {
        EventSender { monitoring, ..self }
    }

    pub(crate) fn monitoring(&self) -> &Arc<Monitoring> {
        &self.monitoring
    }

    /// For an engine that wraps another: returns a sender for the same client, which passes each
    /// event to `deliver` instead.
    pub fn redirected(&self, deliver: impl Fn(Event) + Send + Sync + 'static) -> EventSender {
        EventSender {
            deliver: Arc::new(deliver),
            ..self.clone()
        }
    }

    pub(crate) fn with_read_only(self, read_only: bool) -> EventSender {
        EventSender { read_only, ..self }
    }

    /// True for a [read-only](crate::ClientBuilder::read_only) client. Its engine gets no requests,
    /// and must create and change nothing in the store.
    pub fn is_read_only(&self) -> bool {
        self.read_only
    }

    /// Delivers `event`. If the calling thread has a claim locked, delivery waits for the unlock.
    pub fn send(&self, event: Event) {
        if event.is_immediate() {
            return (self.deliver)(event);
        }

        let mut event = Some(event);
        let access = DEFERRED.try_with(|deferred| {
            if let Some(queue) = &mut *deferred.borrow_mut() {
                queue.extend(event.take().map(|event| (self.clone(), event)));
            }
        });

        // `event` is `None` if it was deferred. `access` fails once thread-locals are destroyed.
        match (access, event) {
            (_, None) => {}
            (Ok(()), Some(event)) => (self.deliver)(event),
            // The thread is exiting, so it is unknown whether it has a claim locked.
            (Err(_), Some(event)) => self.deliver_on_new_thread(event),
        }
    }

    fn deliver_on_new_thread(&self, event: Event) {
        let sender = self.clone();
        thread::spawn(move || (sender.deliver)(event));
    }
}

impl fmt::Debug for EventSender {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("EventSender")
    }
}

/// Defers this thread's events until it is dropped. Create it before locking a claim.
pub(crate) struct DeferEvents {
    /// These guards can nest. Only the outermost one delivers the deferred events.
    outermost: bool,
}

impl DeferEvents {
    pub(crate) fn new() -> DeferEvents {
        let outermost = DEFERRED.try_with(|deferred| {
            let mut deferred = deferred.borrow_mut();
            let outermost = deferred.is_none();
            deferred.get_or_insert_default();
            outermost
        });
        DeferEvents {
            outermost: outermost.unwrap_or(false),
        }
    }
}

impl Drop for DeferEvents {
    fn drop(&mut self) {
        if !self.outermost {
            return;
        }

        // Events that a delivery emits join the queue, so that deliveries never nest.
        while let Some((sender, event)) =
            DEFERRED.with_borrow_mut(|deferred| deferred.as_mut()?.pop_front())
        {
            if thread::panicking() {
                sender.deliver_on_new_thread(event);
            } else {
                (sender.deliver)(event);
            }
        }

        DEFERRED.set(None);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::assert_matches;
    use std::panic::{AssertUnwindSafe, catch_unwind};
    use std::sync::mpsc::{Receiver, channel};
    use std::time::Duration;

    const CLAIM: ClaimId = ClaimId::new(1, 2);

    fn event_channel() -> (EventSender, Receiver<Event>) {
        let (sender, receiver) = channel();
        (
            EventSender::new(move |event| sender.send(event).unwrap()),
            receiver,
        )
    }

    #[test]
    fn event_is_deferred_until_claim_is_unlocked() {
        let (events, receiver) = event_channel();
        let outer = DeferEvents::new();
        events.send(Event::AskAgain(CLAIM));
        drop(DeferEvents::new());
        assert!(receiver.try_recv().is_err());
        drop(outer);
        assert!(receiver.try_recv().is_ok());
        events.send(Event::AskAgain(CLAIM));
        assert!(
            receiver.try_recv().is_ok(),
            "delivery is immediate when nothing is locked"
        );
    }

    #[test]
    fn immediate_event_is_delivered_while_claim_is_locked() {
        let (events, receiver) = event_channel();
        let _deferred = DeferEvents::new();

        events.send(Event::NextInLine(CLAIM));
        events.send(Event::Parked(CLAIM, Parked::UntilDurable));

        let delivered: Vec<Event> = receiver.try_iter().collect();
        assert_matches!(delivered[..], [Event::Parked(..)]);
    }

    #[test]
    fn event_survives_panic_under_lock() {
        let (events, receiver) = event_channel();
        let panicked = catch_unwind(AssertUnwindSafe(|| {
            let _deferred = DeferEvents::new();
            events.send(Event::AskAgain(CLAIM));
            panic!("simulated engine bug");
        }));
        assert!(panicked.is_err());
        assert!(receiver.recv_timeout(Duration::from_secs(30)).is_ok());
        events.send(Event::AskAgain(CLAIM));
        assert!(receiver.recv_timeout(Duration::from_secs(30)).is_ok());
    }

    struct SendOnDrop(EventSender);

    impl Drop for SendOnDrop {
        fn drop(&mut self) {
            self.0.send(Event::AskAgain(CLAIM));
        }
    }

    thread_local! {
        static SEND_ON_EXIT: RefCell<Option<SendOnDrop>> = const { RefCell::new(None) };
    }

    #[test]
    fn event_survives_thread_exit() {
        let (events, receiver) = event_channel();
        let handle = thread::spawn(move || {
            SEND_ON_EXIT.set(Some(SendOnDrop(events.clone())));
            drop(DeferEvents::new());
        });
        handle.join().unwrap();
        assert!(receiver.recv_timeout(Duration::from_secs(30)).is_ok());
    }
}
