//! Acquires and releases permits with 16 tasks, for the comparison in `rivals/permits.py`.
//!
//! `permits URL semaphore|read-write SECONDS` prints the grants per second and the p99 wait in ms.

use leasehold::{Client, Mutex};
use std::time::{Duration, Instant};

#[tokio::main]
async fn main() {
    let [url, kind, seconds]: [String; 3] = std::env::args()
        .skip(1)
        .collect::<Vec<_>>()
        .try_into()
        .expect("URL KIND SECONDS");
    let client = Client::connect(&url).await.expect("failed to connect");
    let rw_lock = client.rw_lock("read-write").expect("the name is valid");
    let locks = match &*kind {
        "semaphore" => vec![client.semaphore("semaphore", 5).expect("the name is valid")],
        // One writer, nine readers.
        _ => [vec![rw_lock.write()], vec![rw_lock.read(); 9]].concat(),
    };
    run(&locks, Duration::from_secs(2)).await;
    run(
        &locks,
        Duration::from_secs_f64(seconds.parse().expect("seconds")),
    )
    .await;
}

/// Each task cycles through `locks`.
async fn run(locks: &[Mutex], duration: Duration) {
    let end = Instant::now() + duration;
    let tasks: Vec<_> = (0..16)
        .map(|offset| {
            let locks = locks.to_vec();
            tokio::spawn(async move {
                let mut waits = Vec::new();
                for index in offset.. {
                    let started = Instant::now();
                    if started >= end {
                        break;
                    }
                    let guard = locks[index % locks.len()].acquire().await.expect("acquire");
                    guard.release().await.expect("release");
                    waits.push(started.elapsed());
                }
                waits
            })
        })
        .collect();
    let mut waits = Vec::new();
    for task in tasks {
        waits.extend(task.await.expect("a task does not panic"));
    }
    waits.sort();
    let p99 = waits[waits.len() * 99 / 100].as_secs_f64() * 1e3;
    println!(
        "{:.0} {p99:.1}",
        waits.len() as f64 / duration.as_secs_f64()
    );
}
