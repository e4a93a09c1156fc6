//! Deadlocks between threads of the blocking API, and correct programs that resemble them.

use leasehold::blocking::{Client, Lock};
use leasehold::{Error, ErrorKind, Owner};
use std::sync::{Barrier, mpsc};
use std::thread;
use std::time::Duration;

/// Longer than a certain cycle lasts.
const DETECTION_TIMEOUT: Duration = Duration::from_secs(6);

fn mutex(url: &str, name: &str) -> Lock {
    Client::connect(url).unwrap().mutex(name).unwrap()
}

fn enter(lock: &Lock) -> Result<(), Error> {
    lock.using(None, |_| Ok(()))
}

#[test]
fn wait_inside_own_using_fails_and_keeps_the_hold() {
    let lock = mutex("memory:", "a");

    let inner = lock.using(None, |_| Ok::<_, Error>(enter(&lock))).unwrap();

    assert_eq!(inner.unwrap_err().kind(), ErrorKind::Deadlock);
    assert!(lock.try_acquire().unwrap().is_some());
}

#[test]
fn two_clients_in_opposite_orders_have_one_victim() {
    let both_hold = Barrier::new(2);
    let transfer = |[from, to]: [&str; 2]| {
        let client = Client::connect("memory:crossed").unwrap();
        client.mutex(from)?.using(None, |_| {
            both_hold.wait();
            enter(&client.mutex(to)?)
        })
    };

    let results = thread::scope(|scope| {
        let threads = [["a", "b"], ["b", "a"]].map(|names| scope.spawn(move || transfer(names)));
        threads.map(|thread| thread.join().unwrap())
    });

    let kinds = results.iter().filter_map(|result| result.as_ref().err());
    assert_eq!(
        Vec::from_iter(kinds.map(Error::kind)),
        [ErrorKind::Deadlock]
    );
}

#[test]
fn guard_that_another_thread_releases_is_no_deadlock() {
    let lock = mutex("memory:", "a");
    let guard = lock.acquire().unwrap();
    thread::spawn(move || {
        thread::sleep(DETECTION_TIMEOUT);
        drop(guard);
    });

    assert!(enter(&lock).is_ok());
}

#[test]
fn guard_that_outlives_its_using_is_no_deadlock() {
    let lock = mutex("memory:", "a");
    let (sender, receiver) = mpsc::channel();
    thread::spawn(move || {
        let _guard = receiver.recv();
        thread::sleep(DETECTION_TIMEOUT);
    });
    lock.using(None, |guard| Ok::<_, Error>(sender.send(guard).is_ok()))
        .unwrap();

    assert!(enter(&lock).is_ok());
}

#[test]
fn own_hold_with_a_limit_or_an_owner_is_no_deadlock() {
    let lock = mutex("memory:", "a").ttl(Duration::from_secs(4));
    let limited = lock.clone().max_hold(Duration::from_secs(3));
    let reentrant = lock.clone().owner(Owner::current_thread());

    let reentered = reentrant.using(None, |_| enter(&reentrant));
    let outwaited = limited.using(None, |_| enter(&lock));

    assert!(reentered.is_ok());
    assert_eq!(outwaited.unwrap_err().kind(), ErrorKind::Lost);
}

#[test]
fn busy_set_names_the_lock_that_it_waited_for() {
    let client = Client::connect("memory:").unwrap();
    let _held = client.mutex("c").unwrap().acquire().unwrap();
    let set = client.lock_all(["a", "b", "c", "d"]).unwrap();

    let result = set.using(Duration::ZERO, |_| Ok::<_, Error>(()));

    let error = result.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Busy);
    assert_eq!(error.resource().unwrap().as_str(), "c");
}
