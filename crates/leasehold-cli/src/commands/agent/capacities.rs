//! Collects the locks that are in use with a different number of permits than a client requested.

use super::answers::OtherCapacity;
use leasehold::{ClientBuilder, Observed, Observer, What};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};

/// The mismatches that no response has reported yet.
pub struct CapacityNews(Receiver<OtherCapacity>);

struct CapacityObserver(Sender<OtherCapacity>);

impl CapacityNews {
    /// Adds an observer to `builder` that fills the returned queue.
    pub fn of(client: ClientBuilder) -> (ClientBuilder, CapacityNews) {
        let (sender, news) = channel();
        (client.observer(Arc::new(CapacityObserver(sender))), CapacityNews(news))
    }

    /// Takes the mismatches for the response to an `acquire`. They are not notifications, because
    /// an older client ignores an unknown field but closes its connection on an unknown message.
    pub fn take(&self) -> Vec<OtherCapacity> {
        self.0.try_iter().collect()
    }
}

impl Observer for CapacityObserver {
    fn saw(&self, event: &Observed) {
        if let What::Capacity { in_use, wanted } = event.what {
            // The client may be disconnecting.
            let _ = self.0.send(OtherCapacity { name: event.resource.to_string(), in_use, wanted });
        }
    }

    /// The store's reply follows at once, and the response to the `acquire` must include the event.
    fn is_prompt(&self) -> bool {
        true
    }
}
