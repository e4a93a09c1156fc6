//! The SQLite engine in several processes: exclusion, hand-off, kills and long queues.
#![cfg(feature = "sqlite")]

mod files;
mod processes;
mod reboots;

use leasehold::engine::{Event, Operation, Reach, Request};
use leasehold::{ClaimId, ErrorKind, PermitRequest};
use leasehold_core::{
    ClaimOptions, ClaimReply, LeaseSpan, ReleaseMode, ReleaseReply, RenewReply, ReqNo,
};
use processes::{
    Client, Process, TestDb, as_waiter, block_on, is_root, long_terms, name, release_request,
    run_job, short_terms,
};
use std::assert_matches;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant as StdInstant};

/// A generous upper bound: on an idle machine, the awaited events are immediate.
const MAX_WAIT: Duration = Duration::from_secs(30);

fn renew_request(resource: &str, claim: ClaimId) -> Request {
    let operation = Operation::Renew {
        detached: false,
        tokens: 0,
    };
    Request::new(name(resource), claim, long_terms(), operation)
}

/// The module of the child processes' entry point.
const MODULE: &str = module_path!();

/// Child processes run this function, with a job in their environment.
#[test]
#[ignore = "the entry point of a child process"]
fn child_runs_job() {
    run_job();
}

#[test]
fn processes_exclude_each_other() {
    let db = TestDb::new();
    let mut workers: Vec<Process> = (0..4).map(|_| db.spawn("contend", "2000")).collect();
    let turns: Vec<u64> = workers
        .iter_mut()
        .map(|worker| worker.read_number("turns"))
        .collect();
    assert!(
        workers.iter_mut().all(Process::wait_success),
        "no two workers held at once"
    );
    assert!(
        turns.iter().all(|turns| *turns > 0),
        "every worker had a turn: {turns:?}"
    );
    db.assert_no_residue();
}

#[test]
fn concurrently_created_database_is_shared() {
    for _ in 0..5 {
        let db = TestDb::new();
        let mut workers: Vec<Process> = (0..6).map(|_| db.spawn("try", "a")).collect();
        let replies: Vec<String> = workers
            .iter_mut()
            .map(|worker| worker.read_report("reply"))
            .collect();
        assert_eq!(
            replies.iter().filter(|reply| *reply == "granted").count(),
            1,
            "{replies:?}"
        );
        assert!(workers.iter_mut().all(Process::wait_success));
    }
}

#[test]
fn kill_at_any_point_does_not_affect_other_processes() {
    let db = TestDb::new();
    let mut survivors = [db.spawn("contend", "6000"), db.spawn("contend", "6000")];
    let end = StdInstant::now() + Duration::from_secs(4);
    let mut pause = 1;
    while StdInstant::now() < end {
        let mut victim = db.spawn("contend", "60000");
        victim.read_report("ready");
        pause = pause * 7 % 97;
        std::thread::sleep(Duration::from_millis(pause * 3));
        victim.kill();
    }

    for survivor in &mut survivors {
        assert!(survivor.read_number("turns") > 0);
        assert!(survivor.wait_success(), "no two workers held at once");
    }

    let integrity: String = db
        .raw()
        .query_row("PRAGMA integrity_check", [], |row| row.get(0))
        .unwrap();
    assert_eq!(integrity, "ok");
}

#[tokio::test]
async fn rows_of_killed_process_are_swept_by_unrelated_claim() {
    let db = TestDb::new();
    let mut killed = db.spawn("hold", "forgotten");
    killed.read_report("granted");
    killed.kill();
    assert_eq!(db.row_count(), 1);
    let deadline = StdInstant::now() + MAX_WAIT;
    while db.row_count() > 0 {
        assert!(StdInstant::now() < deadline, "the row was not swept");
        let client = db.client();
        let claim = client.must_claim("another", short_terms()).await;
        client.release("another", claim).await;
        client.engine.close().await.unwrap();
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

#[tokio::test]
async fn release_wakes_waiter_in_other_process() {
    let db = TestDb::new();
    let mut holder = db.spawn("hold", "a");
    holder.read_report("granted");
    let mut client = db.client();
    let request = as_waiter(client.new_claim("a", long_terms()), ReqNo(7));

    let claim = request.claim;
    assert_matches!(
        client.engine.claim(request).await,
        Ok(ClaimReply::Queued(_))
    );

    holder.close_stdin();
    let grant = client.recv_grant().await;
    assert_eq!(
        (grant.claim, grant.bound),
        (claim, LeaseSpan::FromClaim(ReqNo(7)))
    );
    assert_eq!(client.release("a", claim).await, ReleaseReply::Released);
}

#[tokio::test]
async fn revocation_notifies_holder_in_other_process() {
    let db = TestDb::new();
    let mut holder = db.spawn("hold", "a");
    let claim = holder.read_report("granted").parse().unwrap();
    let client = db.client();
    let request = release_request("a", claim, ReleaseMode::Revoke);
    assert_eq!(
        client.engine.release(request).await.unwrap(),
        ReleaseReply::Released
    );
    assert_eq!(holder.read_report("revoked"), claim.to_string());
}

#[tokio::test]
async fn inspect_shows_pid_and_label_of_holder() {
    let db = TestDb::new();
    let mut holder = db.spawn("hold", "a");
    holder.read_report("granted");
    let client = db.client();
    let inspection = client
        .engine
        .inspect(name("a"), client.deadline())
        .await
        .unwrap();
    let info = inspection.holders[0].client_info().unwrap();
    assert_eq!(
        (info.pid, info.label.as_deref()),
        (holder.id(), Some("worker"))
    );
}

#[tokio::test]
async fn socket_of_killed_waiter_is_removed_on_wake_up() {
    let db = TestDb::new();
    let client = db.client();
    let claim = client.must_claim("a", long_terms()).await;
    let mut waiter = db.spawn("queue", "a");
    waiter.read_report("queued");
    assert_eq!(db.socket_count(), 2);
    waiter.kill();
    client.release("a", claim).await;
    // The reply arrives before the wake-up is sent.
    db.eventually("the dead socket is gone", || db.socket_count() == 1);
}

#[test]
fn no_process_starves_under_file_contention() {
    let db = TestDb::new();
    let mut workers: Vec<Process> = (0..4).map(|_| db.spawn("hammer", "3000")).collect();
    let cycles: Vec<u64> = workers
        .iter_mut()
        .map(|worker| worker.read_number("cycles"))
        .collect();
    let mean = cycles.iter().sum::<u64>() / 4;
    println!("cycles in 3 s by four processes: {cycles:?}");
    assert!(
        cycles.iter().all(|cycles| cycles * 4 >= mean),
        "a process starved: {cycles:?}"
    );
}

#[tokio::test]
async fn nothing_is_left_after_last_release_and_close() {
    let db = TestDb::new();
    let first = db.client();
    let second = db.client();
    let claim = first.must_claim("a", long_terms()).await;
    let request = as_waiter(second.new_claim("a", long_terms()), ReqNo(1));
    second.engine.claim(request.clone()).await.unwrap();
    first.release("a", claim).await;
    second.release("a", request.claim).await;
    first.engine.close().await.unwrap();

    second.engine.close().await.unwrap();
    db.assert_no_residue();

    let error = first
        .engine
        .claim(first.new_claim("a", long_terms()))
        .await
        .unwrap_err();
    assert_eq!(
        (error.kind(), error.outcome_unknown()),
        (ErrorKind::Unavailable, false)
    );

    first.engine.close().await.unwrap();
}

#[tokio::test]
async fn wake_ups_work_if_path_exceeds_socket_address_limit() {
    let db = TestDb::new();
    let path = db
        .directory()
        .join("long".repeat(20))
        .join("path".repeat(20))
        .join("locks.db");
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    let holder = db.client_at(&path);
    let mut waiter = db.client_at(&path);
    let claim = holder.must_claim("a", long_terms()).await;
    let request = as_waiter(waiter.new_claim("a", long_terms()), ReqNo(1));
    waiter.engine.claim(request).await.unwrap();
    holder.release("a", claim).await;
    waiter.recv_grant().await;
}

#[tokio::test]
async fn deleted_socket_is_recreated_and_waiters_retry() {
    let db = TestDb::new();
    let mut client = db.client();
    fs::remove_dir_all(db.wake_dir()).unwrap();
    let claim = client.must_claim("a", long_terms()).await;
    assert_matches!(client.events.recv().await, Some(Event::AskAgain(_)));
    assert_eq!(db.socket_count(), 1);
    client.release("a", claim).await;
}

#[tokio::test]
async fn busy_database_times_out_as_unavailable_without_effect() {
    let db = TestDb::new();
    let client = db.client();
    let raw = db.raw();
    raw.execute_batch("BEGIN IMMEDIATE").unwrap();
    let mut claim = client.new_claim("a", long_terms());
    claim.deadline = client.runtime.now() + Duration::from_secs(3);
    let mut release = processes::release_request("b", claim.claim, ReleaseMode::RevokeNow);
    release.deadline = client.runtime.now() + Duration::from_millis(100);
    let start = StdInstant::now();
    let claim = client.engine.claim(claim);
    let release = client.engine.release(release);

    let error = release.await.unwrap_err();
    assert_eq!(
        (error.kind(), error.outcome_unknown()),
        (ErrorKind::Unavailable, false)
    );
    assert!(
        start.elapsed() < Duration::from_secs(3),
        "the release waited for the earlier claim"
    );

    let error = claim.await.unwrap_err();
    assert_eq!(
        (error.kind(), error.outcome_unknown()),
        (ErrorKind::Unavailable, false)
    );

    raw.execute_batch("ROLLBACK").unwrap();
    client.must_claim("a", long_terms()).await;
}

#[tokio::test]
async fn dropped_claim_leaves_nothing_after_release() {
    let db = TestDb::new();
    let client = db.client();
    for _ in 0..200 {
        let request = client.new_claim("a", long_terms());
        let claim = request.claim;
        drop(client.engine.claim(request));
        let mode = ReleaseMode::Own {
            keep: Duration::ZERO,
        };
        drop(client.engine.release(release_request("a", claim, mode)));
    }
    assert_eq!(client.engine.list(client.deadline()).await.unwrap(), []);
    client.must_claim("a", long_terms()).await;
}

#[test]
fn engine_replies_without_runtime() {
    let db = TestDb::new();
    let client = db.client();
    let reply = futures_util::future::FutureExt::now_or_never(
        client.engine.claim(client.new_claim("a", long_terms())),
    );
    assert!(reply.is_none_or(|reply| reply.is_ok()));
    let inspection = block_on(client.engine.inspect(name("a"), client.deadline())).unwrap();
    assert!(inspection.holders.len() <= 1);
    let capabilities = client.engine.capabilities();
    assert_eq!(
        (capabilities.name, capabilities.reach),
        ("sqlite", Reach::Host)
    );
    assert!(capabilities.queue && capabilities.permits && capabilities.push);
}

/// A client that only knows mutexes renews 1 permit of 1, and must not end up with 1 of several.
#[tokio::test]
async fn mutex_granted_after_readers_is_stored_with_capacity_one() {
    let db = TestDb::new();
    let reader = db.client();
    let mut mutex = db.client();
    let read = Request {
        want: PermitRequest::new(1, 8).unwrap(),
        ..reader.new_claim("a", long_terms())
    };
    let claim = read.claim;
    assert_matches!(reader.engine.claim(read).await, Ok(ClaimReply::Granted(_)));
    let request = as_waiter(mutex.new_claim("a", long_terms()), ReqNo(1));
    assert_matches!(mutex.engine.claim(request).await, Ok(ClaimReply::Queued(_)));

    reader.release("a", claim).await;
    mutex.recv_grant().await;

    let columns = |row: &rusqlite::Row<'_>| Ok((row.get(0)?, row.get(1)?));
    let held: (u32, u32) = db
        .raw()
        .query_row("SELECT permits, capacity FROM holder", [], columns)
        .unwrap();
    assert_eq!(held, (1, 1));
}

/// The heartbeats of the waiters must not keep the holders from renewing and releasing.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn semaphore_serves_thousands_of_tasks() {
    let db = TestDb::new();
    let url = format!("sqlite:{}", db.path().display());
    let client = leasehold::Client::connect(&url).await.unwrap();
    let lock = client.semaphore("a", 10).unwrap();
    let holders = Arc::new(AtomicU32::new(0));
    let all_permits = lock.clone().permits(10).acquire().await.unwrap();
    let mut tasks = tokio::task::JoinSet::new();

    for _ in 0..3000 {
        let lock = lock.clone();
        let holders = Arc::clone(&holders);
        tasks.spawn(async move {
            let guard = lock.acquire().await.unwrap();
            assert!(holders.fetch_add(1, Ordering::SeqCst) < 10);
            tokio::task::yield_now().await;
            holders.fetch_sub(1, Ordering::SeqCst);
            assert_eq!(
                guard.release().await.unwrap(),
                leasehold::Released::Released
            );
        });
    }
    db.eventually("a long queue", || db.row_count() > 2500);
    all_permits.release().await.unwrap();

    tokio::time::timeout(MAX_WAIT * 4, tasks.join_all())
        .await
        .expect("every task is granted");
    assert_eq!(db.row_count(), 0);
}

/// An unreadable row reveals which rows a request reads, without relying on timing.
#[test]
fn request_does_not_read_middle_of_long_queue() {
    let db = TestDb::new();
    let client = db.client();
    let enqueue = |claim| {
        let options = ClaimOptions {
            no: ReqNo(1),
            first: false,
            wait: true,
            spare: 0,
        };
        let request = Request::new(name("a"), claim, long_terms(), Operation::Claim(options));
        assert_matches!(
            block_on(client.engine.claim(request)),
            Ok(ClaimReply::Queued(_))
        );
    };
    let holder = block_on(client.must_claim("a", long_terms()));
    let waiters: Vec<ClaimId> = (0..100).map(|_| client.fresh_claim()).collect();
    waiters.iter().copied().for_each(enqueue);
    db.raw()
        .execute(
            "UPDATE waiter SET ask = 'unreadable' WHERE arrival = 50",
            [],
        )
        .unwrap();

    enqueue(waiters[70]);
    enqueue(client.fresh_claim());
    assert_eq!(
        block_on(client.release("a", holder)),
        ReleaseReply::Released
    );

    let query = |sql: &str| {
        db.raw()
            .query_row(sql, [], |row| row.get::<_, String>(0))
            .unwrap()
    };
    assert_eq!(query("SELECT claim FROM holder"), waiters[0].to_string());
    assert_eq!(
        query("SELECT claim FROM waiter WHERE arrival = 71"),
        waiters[70].to_string()
    );
    assert_eq!(
        query("SELECT count(*) || ' ' || max(arrival) FROM waiter"),
        "100 101"
    );
}

#[test]
fn release_skips_any_number_of_late_waiters() {
    let db = TestDb::new();
    let client = db.client();
    let holder = block_on(client.must_claim("a", long_terms()));
    let waiters: Vec<ClaimId> = (0..100).map(|_| client.fresh_claim()).collect();
    for claim in &waiters {
        let options = ClaimOptions {
            no: ReqNo(1),
            first: true,
            wait: true,
            spare: 0,
        };
        let request = Request::new(name("a"), *claim, long_terms(), Operation::Claim(options));
        block_on(client.engine.claim(request)).unwrap();
    }
    db.raw()
        .execute(
            "UPDATE waiter SET margin_ns = 2 * span_ns WHERE arrival < 90",
            [],
        )
        .unwrap();

    block_on(client.release("a", holder));

    let next: String = db
        .raw()
        .query_row("SELECT claim FROM holder", [], |row| row.get(0))
        .unwrap();
    assert_eq!(next, waiters[89].to_string());
}
