//! A client without the claim state machine, for sending single requests to an engine.

use crate::engine::{ClientInfo, Context, Engine, Event, EventSender, PendingReplies, Request};
use crate::error::Error;
use crate::runtime::{Runtime, Unpoisoned};
use leasehold_core::{ClaimId, ClaimReply, ReleaseReply, RenewReply};
use std::collections::HashMap;
use std::ops::Deref;
use std::sync::{Arc, Mutex};
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};

/// Sends single requests to an engine and awaits their replies.
#[derive(Clone, Debug)]
pub struct Requester {
    engine: Arc<dyn Engine>,
    replies: Arc<PendingReplies>,
    /// The number of permits in use, for each claim that expected another number.
    capacities: Arc<Mutex<HashMap<ClaimId, u32>>>,
}

impl Requester {
    /// Opens an engine with `open`. Also returns its events, except for replies: each of them goes
    /// to the task that awaits it. `client` is the client's id, and `about` its description for
    /// `list` and `inspect`.
    ///
    /// # Errors
    /// Those of `open`.
    pub async fn open<F>(
        runtime: &Runtime,
        client: u64,
        client_info: ClientInfo,
        open: impl FnOnce(Context) -> F,
    ) -> Result<(Requester, UnboundedReceiver<Event>), Error>
    where
        F: Future<Output = Result<Arc<dyn Engine>, Error>>,
    {
        let replies = Arc::new(PendingReplies::default());
        let (sender, receiver) = unbounded_channel();
        let pending = Arc::clone(&replies);
        let capacities = Arc::<Mutex<HashMap<_, _>>>::default();
        let reported = Arc::clone(&capacities);
        let events = EventSender::new(move |event| match event {
            Event::Reply {
                claim,
                number,
                reply,
            } => pending.deliver(claim, number, reply),
            Event::Capacity { claim, in_use } => drop(reported.locked().insert(claim, in_use)),
            // These hints only tune a driver.
            Event::NextInLine(_) | Event::Parked(..) | Event::Symptom(..) => {}
            // The test may have ended.
            event => drop(sender.send(event)),
        });

        let engine = open(Context::new(runtime.clone(), client, client_info, events)).await?;
        Ok((
            Requester {
                engine,
                replies,
                capacities,
            },
            receiver,
        ))
    }

    /// Returns the capacity that the engine reported for a claim with [`EventSender::capacity`].
    pub(super) fn capacity_in_use(&self, claim: ClaimId) -> Option<u32> {
        self.capacities.locked().get(&claim).copied()
    }

    /// Sends a claim at once. Dropping the future does not cancel the request.
    pub fn claim(
        &self,
        request: Request,
    ) -> impl Future<Output = Result<ClaimReply, Error>> + Send + use<> {
        self.replies.claim(&*self.engine, request)
    }

    /// Sends a renewal at once. Dropping the future does not cancel the request.
    pub fn renew(
        &self,
        request: Request,
    ) -> impl Future<Output = Result<RenewReply, Error>> + Send + use<> {
        self.replies.renew(&*self.engine, request)
    }

    /// Sends a release at once. Dropping the future does not cancel the request.
    pub fn release(
        &self,
        request: Request,
    ) -> impl Future<Output = Result<ReleaseReply, Error>> + Send + use<> {
        self.replies.release(&*self.engine, request)
    }
}

impl Deref for Requester {
    type Target = dyn Engine;

    fn deref(&self) -> &(dyn Engine + 'static) {
        &*self.engine
    }
}
