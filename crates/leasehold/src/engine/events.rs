//! The events that an engine reports to the library, and their delivery.
//!
//! The driver calls `Engine::send` while it holds the mutex of the claim's queue; the claim is then
//! said to be *locked*. Delivering an event takes a queue's mutex too, so an event that the engine
//! emits during that call would deadlock. `DeferEvents` keeps such events in a thread-local queue
//! until the mutex is unlocked.

use super::Reply;
use super::labels::Labels;
use super::overload::OverloadDetector;
use super::overload_marks::OverloadMarks;
use super::usage::UsageCounter;
use leasehold_core::overload::Restriction;
use leasehold_core::{ClaimId, Grant, Instant, ReqNo};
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
    /// One of several servers failed a request of this claim. The others may have served it.
    ServerFailed(ClaimId, Arc<str>),
    /// The store is down, and the hold only excludes other tasks of this process. This happens only
    /// with the fallback `LocalUnsafe`.
    Unprotected(ClaimId),
}

/// Delivers the events of one engine. Clones share the receiver.
///
/// An engine may use it anywhere, even inside [`Engine::send`](super::Engine::send), but never
/// while holding a mutex that `send` takes. Events may be delayed, duplicated or lost: the library
/// resends its requests on a timer.
#[derive(Clone)]
pub struct EventSender {
    deliver: Arc<dyn Fn(Event) + Send + Sync>,
    /// Receives [`EventSender::capacity`] reports; `None` if they cannot reach an observer.
    on_capacity: Option<Arc<dyn Fn(ClaimId, u32) + Send + Sync>>,
    on_parked: Option<Arc<dyn Fn(ClaimId, Parked) + Send + Sync>>,
    on_next_in_line: Option<Arc<dyn Fn(ClaimId) + Send + Sync>>,
    overloads: Option<Arc<dyn OverloadDetector>>,
    labels: Labels,
    monitoring: Arc<Monitoring>,
    read_only: bool,
}

/// Why a reply may take long although the store is not overloaded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Parked {
    /// The store has executed the request, and its replicas or its disk have yet to confirm it.
    UntilDurable,
    /// The request waits for other writers of the same lock's record.
    BehindWriters,
}

/// Data for monitors, shared by the driver and the engine of one client.
#[derive(Debug, Default)]
pub(crate) struct Monitoring {
    pub(crate) usage: UsageCounter,
    pub(crate) overload_marks: OverloadMarks,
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
            on_capacity: None,
            on_parked: None,
            on_next_in_line: None,
            overloads: None,
            labels: Labels::default(),
            monitoring: Arc::default(),
            read_only: false,
        }
    }

    pub(crate) fn with_capacity_handler(
        self,
        handler: impl Fn(ClaimId, u32) + Send + Sync + 'static,
    ) -> EventSender {
        EventSender {
            on_capacity: Some(Arc::new(handler)),
            ..self
        }
    }

    pub(crate) fn with_park_handler(
        self,
        handler: impl Fn(ClaimId, Parked) + Send + Sync + 'static,
    ) -> EventSender {
        EventSender {
            on_parked: Some(Arc::new(handler)),
            ..self
        }
    }

    pub(crate) fn with_next_in_line_handler(
        self,
        handler: impl Fn(ClaimId) + Send + Sync + 'static,
    ) -> EventSender {
        EventSender {
            on_next_in_line: Some(Arc::new(handler)),
            ..self
        }
    }

    pub(crate) fn with_overloads(self, detector: Arc<dyn OverloadDetector>) -> EventSender {
        let overloads = Some(detector);
        EventSender { overloads, ..self }
    }

    pub(crate) fn overloads(&self) -> Option<&dyn OverloadDetector> {
        self.overloads.as_deref()
    }

    pub(crate) fn restriction(&self, claim: ClaimId, now: Instant) -> Option<Restriction> {
        let restriction = self.overloads()?.restriction(claim)?;
        (now < restriction.ends_at).then_some(restriction)
    }

    pub(crate) fn with_labels(self, labels: Labels) -> EventSender {
        EventSender { labels, ..self }
    }

    pub(crate) fn with_monitoring(self, monitoring: Arc<Monitoring>) -> EventSender {
        EventSender { monitoring, ..self }
    }

    pub(crate) fn monitoring(&self) -> &Monitoring {
        &self.monitoring
    }

    /// For an engine that wraps another: returns a sender that delivers events as `self` does, and
    /// takes all else from `outer`. So [`EventSender::capacity`] reports go to `outer`, and the
    /// inner engine sees the client's labels, its usage counts and whether it is read-only.
    pub fn and_capacity_to(self, outer: &EventSender) -> EventSender {
        EventSender {
            deliver: self.deliver,
            // A wrapper may rely on each claim's `entry_ttl` being constant, as the fallback does.
            on_next_in_line: self.on_next_in_line,
            ..outer.clone()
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

    /// The labels of the claims whose events this delivers.
    // Not a field of `Request` or `Context`, because external engines construct those.
    pub(crate) fn labels(&self) -> &Labels {
        &self.labels
    }

    /// Reports that `claim` expects a different number of permits than the `in_use` that the
    /// resource has. One report per claim is enough, and exclusive claims need none.
    ///
    /// Unlike [`EventSender::send`], this may be called while the engine holds its own mutexes.
    // Not an `Event`: external engines match on all variants, so a new one would break them.
    pub fn capacity(&self, claim: ClaimId, in_use: u32) {
        if let Some(handler) = &self.on_capacity {
            handler(claim, in_use);
        }
    }

    /// Frees the claim's slot in the client's window before its reply, so that it delays no other
    /// lock. This may be called while the engine holds its own mutexes.
    pub(crate) fn park(&self, claim: ClaimId, reason: Parked) {
        if let Some(handler) = &self.on_parked {
            handler(claim, reason);
        }
    }

    /// Reports that a waiter is next in line for a hot lock, so that it extends its queue entry. A
    /// claim that awaits the reply to its release stands for this client's next claim.
    ///
    /// This is not deferred, so it must not be called inside `Engine::send`.
    pub(crate) fn next_in_line(&self, claim: ClaimId) {
        if let Some(handler) = &self.on_next_in_line {
            handler(claim);
        }
    }

    /// Delivers `event`. If the calling thread has a claim locked, delivery waits for the unlock.
    pub fn send(&self, event: Event) {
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
