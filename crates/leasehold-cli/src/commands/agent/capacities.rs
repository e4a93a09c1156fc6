//! Collects the locks that are in use with a different number of permits than a client requested.

use super::responses::CapacityMismatch;
use leasehold::{ClientBuilder, EventKind, LockEvent, Observer};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};

/// The mismatches that no response has reported yet.
pub struct MismatchQueue(Receiver<CapacityMismatch>);

struct MismatchObserver(Sender<CapacityMismatch>);

impl MismatchQueue {
    /// Adds an observer to `builder` that fills the returned queue.
    pub fn attach(builder: ClientBuilder) -> (ClientBuilder, MismatchQueue) {
        let (sender, receiver) = channel();
        (
            builder.observer(Arc::new(MismatchObserver(sender))),
            MismatchQueue(receiver),
        )
    }

    /// Takes the mismatches for the response to an `acquire`. They are not notifications, because
    /// a client must ignore an unknown field, but may close its connection on an unknown message.
    pub fn drain(&self) -> Vec<CapacityMismatch> {
        self.0.try_iter().collect()
    }
}

impl Observer for MismatchObserver {
    fn on_event(&self, event: &LockEvent) {
        if let EventKind::Capacity { in_use, wanted } = *event.kind() {
            // The client may be disconnecting.
            let _ = self.0.send(CapacityMismatch {
                name: event.resource.to_string(),
                in_use,
                wanted,
            });
        }
    }

    /// The store's reply follows at once, and the response to the `acquire` must include the event.
    fn is_inline(&self) -> bool {
        true
    }
}
