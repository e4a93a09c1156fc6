//! The events that an engine reports to the library, and their delivery.

use super::Reply;
use super::labels::Labels;
use super::usage::UsageCounter;
use leasehold_core::{ClaimId, Grant, ReqNo};
use std::cell::RefCell;
use std::collections::VecDeque;
use std::fmt;
use std::sync::{Arc, Mutex};
use std::thread;

/// An event that an engine reports.
#[derive(Clone, Debug)]
pub enum Event {
    /// A request was answered.
    Reply {
        /// The claim that sent it.
        claim: ClaimId,
        /// The number of the request.
        number: ReqNo,
        /// The store's reply.
        reply: Reply,
    },
    /// A waiter holds now.
    Granted(Grant),
    /// The claim repeats its request: the connection is back, or the resource may have changed.
    AskAgain(ClaimId),
    /// An operator took the hold or the place away.
    Revoked(ClaimId),
    /// One of several servers did not serve a request of this claim. The others may have.
    ServerFailed(ClaimId, Arc<str>),
    /// The store is down, and the claim holds in this process only.
    Unprotected(ClaimId),
}

/// Delivers the events of one engine. Clones deliver to the same place.
///
/// An engine may use it anywhere, also inside [`Engine::send`](super::Engine::send), but never
/// while it holds a lock that `send` takes. Events may come late, twice or never: the library
/// repeats its requests by time.
#[derive(Clone)]
pub struct EventSender {
    deliver: Arc<dyn Fn(Event) + Send + Sync>,
    /// Receives [`EventSender::capacity`]; `None` if no observer can be told.
    capacity: Option<Arc<dyn Fn(ClaimId, u32) + Send + Sync>>,
    labels: Labels,
    monitoring: Arc<Monitoring>,
    read_only: bool,
}

/// What the driver and the engine of one client share for monitors.
#[derive(Debug, Default)]
pub(crate) struct Monitoring {
    pub(crate) usage: UsageCounter,
    /// How many locks the latest list has read, and of how many.
    pub(crate) listed: Mutex<(usize, usize)>,
}

thread_local! {
    /// Events that wait until this thread has unlocked its claim; `None` while it has none locked.
    static DEFERRED: RefCell<Option<VecDeque<(EventSender, Event)>>> = const { RefCell::new(None) };
}

impl EventSender {
    /// A sender that hands each event to `deliver`.
    pub fn new(deliver: impl Fn(Event) + Send + Sync + 'static) -> EventSender {
        EventSender {
            deliver: Arc::new(deliver),
            capacity: None,
            labels: Labels::default(),
            monitoring: Arc::default(),
            read_only: false,
        }
    }

    /// The same, and each [`EventSender::capacity`] goes to `capacity`.
    pub(crate) fn and_capacity(
        self,
        capacity: impl Fn(ClaimId, u32) + Send + Sync + 'static,
    ) -> EventSender {
        EventSender { capacity: Some(Arc::new(capacity)), ..self }
    }

    /// Lets the engine read these labels.
    pub(crate) fn and_labels(self, labels: Labels) -> EventSender {
        EventSender { labels, ..self }
    }

    /// Shares this state with the engine.
    pub(crate) fn and_monitoring(self, monitoring: Arc<Monitoring>) -> EventSender {
        EventSender { monitoring, ..self }
    }

    #[cfg(feature = "redis")]
    pub(crate) fn monitoring(&self) -> &Monitoring {
        &self.monitoring
    }

    /// The same, and each [`EventSender::capacity`] goes on to `outer`, whose claims keep their
    /// labels; for an engine that uses another one.
    pub fn and_capacity_to(self, outer: &EventSender) -> EventSender {
        EventSender { deliver: self.deliver, ..outer.clone() }
    }

    /// Marks the client of these events as read-only, or not.
    pub(crate) fn and_read_only(self, read_only: bool) -> EventSender {
        EventSender { read_only, ..self }
    }

    /// True for a [read-only](crate::ClientBuilder::read_only) client. Its engine gets no requests,
    /// and must create and change nothing in the store.
    pub fn is_read_only(&self) -> bool {
        self.read_only
    }

    /// The labels of the claims whose events this delivers.
    // Not a field of `Request` or `Context`: engines outside of this crate build those.
    pub(crate) fn labels(&self) -> &Labels {
        &self.labels
    }

    /// Reports that `claim` wants a part of another number of permits than the `in_use` that the
    /// resource has at present. Once for each claim is enough, and none for a claim for all
    /// permits.
    ///
    /// Unlike [`EventSender::send`], an engine may call it under any lock of its own.
    // Not an event: engines outside of this crate match all events, and one more would break them.
    pub fn capacity(&self, claim: ClaimId, in_use: u32) {
        if let Some(capacity) = &self.capacity {
            capacity(claim, in_use);
        }
    }

    /// Delivers `event`: at once, or when the calling thread has unlocked its claim.
    pub fn send(&self, event: Event) {
        let mut event = Some(event);
        let known = DEFERRED.try_with(|deferred| {
            if let Some(waiting) = &mut *deferred.borrow_mut() {
                waiting.extend(event.take().map(|event| (self.clone(), event)));
            }
        });
        match (known, event) {
            (_, None) => {}
            (Ok(()), Some(event)) => (self.deliver)(event),
            // The thread is ending, so whether it has a claim locked is not known any more.
            (Err(_), Some(event)) => self.deliver_elsewhere(event),
        }
    }

    fn deliver_elsewhere(&self, event: Event) {
        let sender = self.clone();
        thread::spawn(move || (sender.deliver)(event));
    }
}

impl fmt::Debug for EventSender {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("EventSender")
    }
}

/// Defers the events that this thread emits until it is dropped. Make it before a claim is locked.
pub(crate) struct DeliverAfter {
    outermost: bool,
}

impl DeliverAfter {
    pub(crate) fn new() -> DeliverAfter {
        let outermost = DEFERRED.try_with(|deferred| {
            let mut deferred = deferred.borrow_mut();
            let outermost = deferred.is_none();
            deferred.get_or_insert_default();
            outermost
        });
        DeliverAfter { outermost: outermost.unwrap_or(false) }
    }
}

impl Drop for DeliverAfter {
    fn drop(&mut self) {
        if !self.outermost {
            return;
        }
        // Events that a delivery emits join the queue, so that deliveries never nest.
        while let Some((sender, event)) =
            DEFERRED.with_borrow_mut(|deferred| deferred.as_mut()?.pop_front())
        {
            if thread::panicking() {
                sender.deliver_elsewhere(event);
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

    fn sender() -> (EventSender, Receiver<Event>) {
        let (told, heard) = channel();
        (EventSender::new(move |event| told.send(event).unwrap()), heard)
    }

    #[test]
    fn an_event_waits_until_the_claim_is_unlocked() {
        let (events, heard) = sender();
        let outer = DeliverAfter::new();
        events.send(Event::AskAgain(CLAIM));
        drop(DeliverAfter::new());
        assert!(heard.try_recv().is_err());
        drop(outer);
        assert!(heard.try_recv().is_ok());
        events.send(Event::AskAgain(CLAIM));
        assert!(heard.try_recv().is_ok(), "nothing is locked any more");
    }

    #[test]
    fn an_event_survives_a_panic_under_the_lock() {
        let (events, heard) = sender();
        let panicked = catch_unwind(AssertUnwindSafe(|| {
            let _deferred = DeliverAfter::new();
            events.send(Event::AskAgain(CLAIM));
            panic!("as a broken engine may");
        }));
        assert!(panicked.is_err());
        assert!(heard.recv_timeout(Duration::from_secs(30)).is_ok());
        events.send(Event::AskAgain(CLAIM));
        assert!(heard.recv_timeout(Duration::from_secs(30)).is_ok());
    }

    /// Emits an event when its thread ends.
    struct Last(EventSender);

    impl Drop for Last {
        fn drop(&mut self) {
            self.0.send(Event::AskAgain(CLAIM));
        }
    }

    thread_local! {
        static LAST: RefCell<Option<Last>> = const { RefCell::new(None) };
    }

    #[test]
    fn an_event_survives_the_end_of_its_thread() {
        let (events, heard) = sender();
        let ends = thread::spawn(move || {
            LAST.set(Some(Last(events.clone())));
            drop(DeliverAfter::new());
        });
        ends.join().unwrap();
        assert!(heard.recv_timeout(Duration::from_secs(30)).is_ok());
    }
}
