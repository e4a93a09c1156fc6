//! The clock, timers and threads that an engine uses.

use crate::compatibility::TIMEOUT;
use leasehold::world::{ThreadKey, World};
use std::future::pending;
use std::sync::mpsc::channel;
use std::time::Duration;

#[tokio::test]
async fn runtime_provides_clock_timers_and_threads() {
    let tick = Duration::from_millis(1);
    let world = World::with_thread("released world").unwrap();
    let (sender, receiver) = channel();
    let task_world = world.clone();
    world.spawn(async move {
        let start = task_world.now();
        task_world.sleep(tick).await;
        task_world.sleep_until(start + tick * 2).await;
        let timed_out = task_world.until(start + tick * 3, pending::<()>()).await;
        let elapsed = task_world.now().since(start);
        sender
            .send((task_world.on_driver(), timed_out, elapsed >= tick * 2))
            .unwrap();
    });
    assert_eq!(receiver.recv_timeout(TIMEOUT).unwrap(), (true, None, true));
    assert!(!world.on_driver() && world.wall_micros() > 0);
    assert_ne!(world.random(), World::unique());
    assert_eq!(World::within(tick, pending::<()>()).await, None);
    assert!(World::current_runtime().is_some() && World::current_handle().is_some());

    let (sender, task_result) = tokio::sync::oneshot::channel();
    World::spawn_beside(async { sender.send(7).unwrap() });
    assert_eq!(task_result.await.unwrap(), 7);

    let (sender, thread_key) = channel::<ThreadKey>();
    let work = move || {
        World::pause(tick);
        sender.send(World::current_thread()).unwrap();
    };
    World::thread("released thread", work).unwrap();
    assert_ne!(
        thread_key.recv_timeout(TIMEOUT).unwrap(),
        World::current_thread()
    );
    world.stop();
}
