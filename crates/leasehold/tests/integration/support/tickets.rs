//! Detaches and resumes a lock as the agent does for a ticket.

use leasehold::fence::Fence;
use leasehold::{ErrorKind, Guard, Lock, LockSet};
use std::time::{Duration, Instant};

const RESUME_TIMEOUT: Duration = Duration::from_mins(1);

/// Returns what the ticket would contain.
pub async fn detach(guard: Guard) -> Fence {
    let detached = guard.detach().await.unwrap();
    Fence {
        token: detached.token,
        claim: detached.claim,
    }
}

/// Retries while the store is unavailable, as a resume with a timeout does.
pub async fn resume(lock: Lock, ticket: Fence) -> Guard {
    let locks = LockSet::new([lock]).unwrap();
    let deadline = Instant::now() + RESUME_TIMEOUT;

    loop {
        match locks.resume(|_| ticket).await {
            Err(error) if error.kind() == ErrorKind::Unavailable && Instant::now() < deadline => {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
            result => return result.unwrap().expect("the lock is held").guards()[0].clone(),
        }
    }
}
