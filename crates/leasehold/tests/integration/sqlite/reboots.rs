//! Rows from another boot, whose times mean nothing on the current clock.

use super::*;

#[tokio::test]
async fn row_of_other_boot_expires_if_unchanged_for_full_ttl() {
    let db = TestDb::new();
    let client = db.client();
    client.must_claim("a", short_terms()).await;
    db.mark_other_boot("holder");
    // The row's own expiry time is ignored, since it is from another boot.
    tokio::time::sleep(short_terms().ttl * 2).await;

    let first_seen = client.runtime.now();
    assert!(matches!(
        client.try_claim("a", short_terms()).await,
        ClaimReply::Busy(_)
    ));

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
    assert!(matches!(
        short_lived.try_claim("a", short_terms()).await,
        ClaimReply::Busy(_)
    ));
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
        assert!(matches!(
            client.try_claim("a", short_terms()).await,
            ClaimReply::Busy(_)
        ));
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
