//! The thread that runs users' callbacks, in order, so that they never delay a lock.

use crate::runtime::{Runtime, Unpoisoned};
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Mutex;
use std::sync::mpsc::{Receiver, Sender, channel};

type Callback = Box<dyn FnOnce() + Send>;

static QUEUE: Mutex<Option<Sender<Callback>>> = Mutex::new(None);

/// Starts the thread unless it is running. A client calls this before it creates any lock.
pub(super) fn start() -> io::Result<()> {
    let mut queue = QUEUE.locked();
    if queue.is_none() {
        let (sender, receiver) = channel();
        Runtime::thread("leasehold-callbacks", || run(receiver))?;
        *queue = Some(sender);
    }
    Ok(())
}

/// Runs `callback` after all callbacks that were queued earlier.
pub(super) fn run_later(callback: Callback) {
    #[cfg(feature = "_simulation")]
    if let Some(simulator) = crate::runtime::hooks::current() {
        return simulator.spawn(simulator.new_id(), Box::pin(async { callback() }));
    }

    let queue = QUEUE.locked();
    let queue = queue.as_ref().expect("the client has started the thread");
    queue
        .send(callback)
        .expect("the callback thread never exits");
}

fn run(callbacks: Receiver<Callback>) {
    for callback in callbacks {
        // The panic hook reports a panic, and later callbacks still run.
        let _ = catch_unwind(AssertUnwindSafe(callback));
    }
}
