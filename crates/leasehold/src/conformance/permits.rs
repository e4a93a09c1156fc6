//! Several permits of one resource, for engines that have them.

// `permits(k, n)` makes a claim request k of n permits, so `(1, 8)` acts as a reader and `(8, 8)`
// as a writer. Each `expect_` method sends one request and checks its reply. `expect_lost` sends a
// renewal, to check that a claim does not hold the lock.

use super::Store;
use super::test_client::{
    TestClient, assert_clean, eventually, permits_and_queue, states, unique_name,
};
use crate::engine::ClaimState;
use leasehold_core::{LeaseSpan, PermitRequest, RenewReply};

/// Claims are granted while their permits fit, and the next one is busy.
pub async fn as_many_hold_as_fit(store: &dyn Store) {
    let Some(client) = TestClient::new_if(store, |caps| caps.permits).await else {
        return;
    };

    let resource = unique_name(store);
    let mut two = client.attempt(&resource).permits(2, 3);
    let mut one = client.attempt(&resource).permits(1, 3);
    two.expect_granted().await;
    one.expect_granted().await;
    client.attempt(&resource).permits(1, 3).expect_busy().await;
    two.expect_renewed().await;
    one.expect_renewed().await;

    two.expect_released().await;
    client.attempt(&resource).permits(3, 3).expect_busy().await;
    let next = client.attempt(&resource).permits(2, 3).acquire().await;
    let inspection = client.inspect(&resource).await;
    assert_eq!(
        inspection.holders.len(),
        2,
        "both holders must be shown: {inspection:?}"
    );

    next.expect_released().await;
    one.expect_released().await;
    assert_clean(store, &client, &resource).await;
}

/// Readers queue behind a waiting writer, so it cannot starve. Its release grants them all.
pub async fn readers_wait_behind_a_waiting_writer(store: &dyn Store) {
    let Some(mut client) = TestClient::new_if(store, permits_and_queue).await else {
        return;
    };

    let resource = unique_name(store);
    let reader = |client: &TestClient| client.attempt(&resource).permits(1, 8);
    let mut early = [reader(&client), reader(&client)];
    for reader in &mut early {
        reader.expect_granted().await;
    }

    let mut writer = client.attempt(&resource).permits(8, 8);
    writer.expect_queued().await;
    reader(&client).expect_busy().await;
    let mut late = [reader(&client), reader(&client), reader(&client)];
    for reader in &mut late {
        reader.expect_queued().await;
    }

    early[0].expect_released().await;
    writer.expect_lost().await;
    early[1].expect_released().await;
    client.await_hand_off(&mut writer).await;
    late[0].expect_queued().await;

    writer.expect_released().await;
    let mut tokens = Vec::new();
    for reader in &mut late {
        tokens.push(client.await_hand_off(reader).await.token);
    }
    assert!(
        tokens.is_sorted_by(|a, b| a < b),
        "one release must grant in order of arrival: {tokens:?}"
    );

    for reader in &late {
        reader.expect_renewed().await;
        reader.expect_released().await;
    }
    assert_clean(store, &client, &resource).await;
}

/// When a waiting writer withdraws, the readers behind it are granted.
pub async fn a_withdrawn_writer_lets_readers_in(store: &dyn Store) {
    let Some(mut client) = TestClient::new_if(store, permits_and_queue).await else {
        return;
    };

    let resource = unique_name(store);
    let mut early = client.attempt(&resource).permits(1, 8);
    let mut writer = client.attempt(&resource).permits(8, 8);
    let mut late = client.attempt(&resource).permits(1, 8);

    early.expect_granted().await;
    writer.expect_queued().await;
    late.expect_queued().await;

    writer.expect_released().await;
    client.await_hand_off(&mut late).await;
    early.expect_released().await;
    late.expect_released().await;
    assert_clean(store, &client, &resource).await;
}

/// A renewal for fewer permits passes the rest to the waiters. One for more permits gains none.
pub async fn a_renewal_for_fewer_permits_is_a_downgrade(store: &dyn Store) {
    let Some(mut client) = TestClient::new_if(store, permits_and_queue).await else {
        return;
    };

    let resource = unique_name(store);
    let mut writer = client.attempt(&resource).permits(8, 8);
    let mut reader = client.attempt(&resource).permits(1, 8);
    writer.expect_granted().await;
    reader.expect_queued().await;

    writer.want = PermitRequest::new(1, 8).expect("one of eight");
    assert_eq!(
        writer.renew().await.bound(),
        Some(LeaseSpan::FromSend(writer.terms.ttl))
    );
    client.await_hand_off(&mut reader).await;

    let inspection = client.inspect(&resource).await;
    let live = |claim| (Some(claim), ClaimState::Live);
    let mut holders = states(&inspection.holders);
    holders.sort_by_key(|(claim, _)| *claim != Some(writer.claim));
    assert_eq!(holders, [live(writer.claim), live(reader.claim)]);

    writer.expect_released().await;
    reader.expect_released().await;
    assert_clean(store, &client, &resource).await;
}

/// If clients disagree about the capacity, the one in use applies. The engine reports it to claims
/// that request a part of a different capacity.
pub async fn claims_follow_the_number_in_use(store: &dyn Store) {
    let Some(client) = TestClient::new_if(store, |caps| caps.permits).await else {
        return;
    };

    let resource = unique_name(store);
    let mut first = client.attempt(&resource).permits(1, 3);
    let mut second = client.attempt(&resource).permits(2, 9);
    first.expect_granted().await;
    second.expect_granted().await;

    let is_reported = async || client.engine.capacity_in_use(second.claim) == Some(3);
    eventually(store, "the capacity in use is reported", is_reported).await;
    client.attempt(&resource).permits(1, 9).expect_busy().await;

    let mut exclusive = client.attempt(&resource).permits(9, 9);
    second.expect_released().await;
    exclusive.expect_busy().await;
    first.expect_released().await;
    assert_eq!(
        client.engine.capacity_in_use(exclusive.claim),
        None,
        "it fits any capacity"
    );
    assert_clean(store, &client, &resource).await;

    // The first claim for a free lock sets the capacity.
    let two = client.attempt(&resource).permits(2, 2).acquire().await;
    client.attempt(&resource).permits(1, 9).expect_busy().await;
    two.expect_renewed().await;
    two.expect_released().await;
    assert_clean(store, &client, &resource).await;
}

/// Adding permits grants waiters at once, and removing permits ends no hold.
pub async fn a_resize_lets_waiters_in_and_ends_no_hold(store: &dyn Store) {
    let Some(mut client) = TestClient::new_if(store, permits_and_queue).await else {
        return;
    };

    let resource = unique_name(store);
    let new = |client: &TestClient| client.attempt(&resource).permits(1, 2);
    let mut first = new(&client);
    let mut second = new(&client);
    let mut third = new(&client);
    first.expect_granted().await;
    second.expect_granted().await;
    third.expect_queued().await;

    assert_eq!(client.resize(&resource, 3).await, Some(2));
    client.await_hand_off(&mut third).await;

    assert_eq!(client.resize(&resource, 2).await, Some(3));
    for holder in [&first, &second, &third] {
        holder.expect_renewed().await;
    }

    first.expect_released().await;
    let mut next = new(&client);
    next.expect_busy().await;
    second.expect_released().await;
    next.expect_granted().await;

    next.expect_released().await;
    third.expect_released().await;
    assert_clean(store, &client, &resource).await;
}

/// A free lock has no capacity to resize, and a mutex always has one permit.
pub async fn only_permits_in_use_are_resized(store: &dyn Store) {
    let Some(client) = TestClient::new_if(store, |caps| caps.permits).await else {
        return;
    };

    let resource = unique_name(store);
    assert_eq!(client.resize(&resource, 3).await, None);

    let mutex = client.acquire(&resource).await;
    assert_eq!(client.resize(&resource, 3).await, None);
    client.attempt(&resource).permits(1, 3).expect_busy().await;
    mutex.expect_renewed().await;
    mutex.expect_released().await;
    assert_clean(store, &client, &resource).await;
}

/// A detached hold keeps all its permits, even if another client renews it.
pub async fn detached_permits_outlive_their_client(store: &dyn Store) {
    let first = TestClient::new(store).await;
    let second = TestClient::new(store).await;
    if !(first.capabilities().permits && first.capabilities().detached_holds) {
        return;
    }

    let resource = unique_name(store);
    let holder = first.attempt(&resource).permits(2, 3).acquire().await;
    assert_ne!(holder.renew_as(true).await, RenewReply::Lost);

    let mut by_claim = holder.via(&second);
    first.engine.close().await.expect("the engine must close");
    drop((holder, first));

    by_claim.want = PermitRequest::AS_HELD;
    by_claim.expect_renewed().await;
    let inspection = second.inspect(&resource).await;
    assert_eq!(
        states(&inspection.holders),
        [(Some(by_claim.claim), ClaimState::Detached)]
    );
    assert_eq!(inspection.holders[0].permits, Some(2));
    second.attempt(&resource).permits(2, 3).expect_busy().await;

    by_claim.expect_released().await;
    assert_clean(store, &second, &resource).await;
}
