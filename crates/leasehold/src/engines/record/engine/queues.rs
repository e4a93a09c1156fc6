//! The requests that an engine has accepted, and not yet answered.

use crate::engine::Request;
use leasehold_core::{ClaimId, ResourceName};
use smallvec::SmallVec;
use std::collections::HashMap;

#[derive(Default)]
pub(super) struct Queues {
    /// A name is present while a task serves it.
    pub(super) by_name: HashMap<ResourceName, RequestQueue>,
    /// The claims with a [pipelined](super::pipeline) edit, and the later requests of each.
    pub(super) pipelined: HashMap<ClaimId, Vec<Request>>,
    pub(super) closing: bool,
}

impl Queues {
    pub(super) fn is_idle(&self) -> bool {
        self.by_name.is_empty() && self.pipelined.is_empty()
    }
}

/// The requests for one lock.
pub(super) struct RequestQueue {
    /// Those that its task has not taken yet, in submission order.
    pub(super) waiting: Vec<Request>,
    /// The claims of those that its task is executing.
    pub(super) executing: SmallVec<ClaimId, 1>,
}

impl RequestQueue {
    /// Moves the waiting requests behind those that the task still has to execute.
    pub(super) fn take_into(&mut self, requests: &mut Vec<Request>) {
        requests.append(&mut self.waiting);
        self.executing = requests.iter().map(|request| request.claim).collect();
    }
}

impl From<Request> for RequestQueue {
    fn from(request: Request) -> RequestQueue {
        RequestQueue {
            waiting: vec![request],
            executing: SmallVec::new(),
        }
    }
}
