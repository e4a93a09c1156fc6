//! Rows from another boot, whose times mean nothing on the current clock.

use super::*;
use std::assert_matches;

#[tokio::test]
async fn row_of_other_boot_expires_if_unchanged_for_full_ttl() {
    let db = TestDb::new();
    let client = db.client();
    client.must_claim("a", short_terms()).await;
    db.mark_other_boot("holder");
    // The row's own expiry time is ignored, since it is from another boot.
    tokio::time::sleep(short_terms().ttl * 2).await;

    let first_seen = client.runtime.now();
    assert_matches!(
        client.try_claim("a", short_terms()).await,
        ClaimReply::Busy(_)
    );

    client.claim_until_granted("a", short_terms()).await;
    assert!(
        client.runtime.now().since(first_seen) >= short_terms().ttl,
        "the row expired too early"
    );
}

#[tokio::test]
async fn row_of_other_boot_expires_across_short_lived_clients() {
    let db = TestDb::new();
    let client = db.client();
    client.must_claim("a", short_terms()).await;
    client.engine.close().await.unwrap();
    db.mark_other_boot("holder");
    let short_lived = db.client();
    assert_matches!(
        short_lived.try_claim("a", short_terms()).await,
        ClaimReply::Busy(_)
    );
    short_lived.engine.close().await.unwrap();
    tokio::time::sleep(short_terms().ttl + Duration::from_millis(50)).await;
    db.client().must_claim("a", short_terms()).await;
}

#[tokio::test]
async fn update_restarts_expiry_of_row_of_other_boot() {
    let db = TestDb::new();
    let client = db.client();
    client.must_claim("a", short_terms()).await;
    db.mark_other_boot("holder");
    for _ in 0..8 {
        assert_matches!(
            client.try_claim("a", short_terms()).await,
            ClaimReply::Busy(_)
        );
        tokio::time::sleep(short_terms().ttl / 4).await;
        db.raw()
            .execute("UPDATE holder SET version = version + 1", [])
            .unwrap();
    }
    client.claim_until_granted("a", short_terms()).await;
}

#[tokio::test]
async fn waiter_of_other_boot_does_not_block_queue() {
    let db = TestDb::new();
    let holder = db.client();
    let dead = db.client();
    let mut waiter = db.client();
    let claim = holder.must_claim("a", long_terms()).await;
    let request = as_waiter(dead.new_claim("a", long_terms()), ReqNo(1));
    dead.engine.claim(request).await.unwrap();
    db.mark_other_boot("waiter");
    let request = as_waiter(waiter.new_claim("a", long_terms()), ReqNo(1));
    waiter.engine.claim(request.clone()).await.unwrap();
    holder.release("a", claim).await;
    assert_eq!(waiter.recv_grant().await.claim, request.claim);
}

/// Leaves a hold of another boot in a closed database, after applying `change` to its row.
async fn leave_hold(change: &str) -> TestDb {
    let db = TestDb::new();
    let client = db.client();
    client.must_claim("a", long_terms()).await;
    client.engine.close().await.unwrap();
    db.mark_other_boot("holder");
    db.raw()
        .execute(&format!("UPDATE holder SET {change}"), [])
        .unwrap();
    db
}

/// Makes a file of the database decades old, as a jump of the wall clock would. This takes another
/// process, since closing the file here would drop SQLite's locks on it.
fn backdate(db: &TestDb, suffix: &str) {
    let path = format!("{}{suffix}", db.path().display());
    let mut touch = std::process::Command::new("touch");
    touch.args(["-c", "-t", "200001010000", &path]);
    assert!(touch.status().unwrap().success());
}

async fn is_busy_for_new_client(db: &TestDb) -> bool {
    let reply = db.client().try_claim("a", long_terms()).await;
    matches!(reply, ClaimReply::Busy(_))
}

#[tokio::test]
async fn old_lease_and_cooldown_do_not_restart_after_reboot() {
    for state in ["state = 0", "state = 2"] {
        let db = leave_hold(&format!("{state}, span_ns = 20e9")).await;
        backdate(&db, "");

        // Another job changes the file first.
        db.client().must_claim("b", long_terms()).await;

        assert!(!is_busy_for_new_client(&db).await, "{state}");
    }
}

#[tokio::test]
async fn lease_never_counts_from_before_this_boot() {
    // Ten years are more than the uptime, and less than the file's age.
    let db = leave_hold("span_ns = 10 * 365 * 86400 * 1000000000").await;
    backdate(&db, "");

    assert!(is_busy_for_new_client(&db).await);
}

#[tokio::test]
async fn recent_cooldown_of_a_sandbox_is_kept() {
    let db = leave_hold("state = 2").await;

    assert!(is_busy_for_new_client(&db).await);
}

#[tokio::test]
async fn killed_holder_in_a_sandbox_survives_a_clock_jump() {
    let db = leave_hold("state = 0, span_ns = 10e9").await;
    let before_jump = std::time::SystemTime::now() - Duration::from_secs(20);
    let file = std::fs::File::options().write(true).open(db.path());
    file.unwrap().set_modified(before_jump).unwrap();

    assert!(is_busy_for_new_client(&db).await);
}

#[tokio::test]
async fn recent_write_counts_if_it_is_only_in_the_wal() {
    let db = leave_hold("state = 0").await;
    let killed = db.raw();
    let keep_wal = rusqlite::config::DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE;
    killed.set_db_config(keep_wal, true).unwrap();
    killed.execute("UPDATE holder SET version = 7", []).unwrap();
    drop(killed);
    backdate(&db, "");

    assert!(is_busy_for_new_client(&db).await);
}

#[tokio::test]
async fn detached_hold_of_a_sandbox_survives_a_clock_jump() {
    let db = leave_hold("state = 1").await;
    backdate(&db, "");

    assert!(is_busy_for_new_client(&db).await);
}

#[tokio::test]
async fn running_holder_in_a_sandbox_survives_a_clock_jump() {
    let db = TestDb::new();
    let holder = db.client();
    holder.must_claim("a", long_terms()).await;
    db.mark_other_boot("holder");
    backdate(&db, "");
    backdate(&db, "-wal");

    assert!(is_busy_for_new_client(&db).await);
}
