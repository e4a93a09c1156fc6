//! Collects the locks that are in use with another number of permits than a client asks for.

use super::answers::OtherCapacity;
use leasehold::{ClientBuilder, Observed, Observer, What};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};

/// The differences that no answer has reported yet.
pub struct CapacityNews(Receiver<OtherCapacity>);

/// Collects the news, also on the thread that drives the locks.
struct CapacityObserver(Sender<OtherCapacity>);

impl CapacityNews {
    /// Lets a client that is about to connect collect them.
    pub fn of(client: ClientBuilder) -> (ClientBuilder, CapacityNews) {
        let (sender, news) = channel();
        (client.observer(Arc::new(CapacityObserver(sender))), CapacityNews(news))
    }

    /// Takes them for the answer to an `acquire`. An older client ignores the field, but closes its
    /// connection at a message that it does not know.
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

    /// The store's reply to the `acquire` follows at once, and its answer must have the news.
    fn is_prompt(&self) -> bool {
        true
    }
}
