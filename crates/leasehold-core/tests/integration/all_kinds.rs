//! Claims of all kinds on one record, also if its entries lose their original requests.

use leasehold_core::table::{Record, RecordRequest, Tokens};
use leasehold_core::{
    ClaimId, ClaimOptions, Instant, LeaseTerms, Operation, PermitRequest, ReleaseMode, ReqNo,
};
use proptest::prelude::*;
use std::time::Duration;

/// Each client's request: mutexes, readers, a writer, and semaphores with different capacities.
const REQUESTS: [(u32, u32); 12] = [
    (1, 1),
    (1, 1),
    (1, 1),
    READER,
    READER,
    READER,
    (PermitRequest::READERS, PermitRequest::READERS),
    (2, 5),
    (1, 3),
    (1, 3),
    (1, 3),
    (3, 3),
];

const READER: (u32, u32) = (1, PermitRequest::READERS);

/// The first this many clients know only mutexes.
const MUTEX_CLIENTS: usize = 2;

#[derive(Clone, Copy, Debug)]
enum Step {
    Claim { client: usize, wait: bool },
    Renew { client: usize },
    Release { client: usize },
    Resize { capacity: u32 },
    Advance { ms: u64 },
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let client = 0..REQUESTS.len();
    let step = prop_oneof![
        8 => (client.clone(), any::<bool>()).prop_map(|(client, wait)| Step::Claim { client, wait }),
        3 => client.clone().prop_map(|client| Step::Renew { client }),
        5 => client.prop_map(|client| Step::Release { client }),
        1 => (1..12u32).prop_map(|capacity| Step::Resize { capacity }),
        4 => (1..300u64).prop_map(|ms| Step::Advance { ms }),
    ];
    prop::collection::vec(step, 1..80)
}

struct Model {
    record: Record,
    now: Instant,
    /// The serial of each client's claim.
    claims: [u64; REQUESTS.len()],
}

impl Model {
    fn execute(&mut self, client: usize, operation: Operation) {
        let knows_only_mutexes = client < MUTEX_CLIENTS;
        let is_claim = matches!(operation, Operation::Claim(_));
        if knows_only_mutexes {
            let in_use = !self.record.view(self.now).is_free();
            if is_claim && in_use && self.record.capacity != 1 {
                // It rejects such a claim locally.
                return;
            }
            // It drops the original requests when it writes.
            self.record
                .queue
                .iter_mut()
                .for_each(|entry| entry.original_request = None);
        }
        let (permits, capacity) = REQUESTS[client];
        let want = PermitRequest::new(permits, capacity).unwrap();
        let want = if is_claim || knows_only_mutexes || client.is_multiple_of(2) {
            want
        } else {
            PermitRequest::AS_HELD
        };
        let claim = ClaimId::new(client as u64, self.claims[client]);
        let request = RecordRequest {
            claim,
            want,
            terms: terms(),
            operation,
        };
        self.record
            .execute(self.now, &request, &mut Tokens::of_next_write());
    }

    fn apply(&mut self, step: Step) {
        match step {
            Step::Claim { client, wait } => {
                let ask = ClaimOptions {
                    no: ReqNo(1),
                    first: false,
                    wait,
                    spare: 0,
                };
                self.execute(client, Operation::Claim(ask));
            }
            Step::Renew { client } => self.execute(
                client,
                Operation::Renew {
                    detached: false,
                    tokens: 0,
                },
            ),
            Step::Release { client } => {
                let mode = ReleaseMode::Own {
                    keep: Duration::ZERO,
                };
                self.execute(client, Operation::Release(mode));
                self.claims[client] += 1;
            }
            Step::Resize { capacity } => {
                self.record
                    .resize(self.now, capacity, &mut Tokens::of_next_write());
            }
            Step::Advance { ms } => self.now = self.now + Duration::from_millis(ms),
        }
    }
}

fn terms() -> LeaseTerms {
    let ms = Duration::from_millis;
    LeaseTerms {
        ttl: ms(400),
        lock_delay: ms(0),
        entry_ttl: ms(300),
        heartbeat_interval: ms(100),
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 500, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn mixed_kinds_keep_exclusion_and_semaphore_limits(steps in steps()) {
        let now = Instant::from_nanos(1_800_000_000_000_000_000);
        let mut model = Model { record: Record::default(), now, claims: [1; REQUESTS.len()] };
        for step in steps {
            model.apply(step);
            let holders = model.record.view(model.now).holders;
            let is_exclusive = |client: u64| REQUESTS[client as usize].0 == REQUESTS[client as usize].1;
            prop_assert!(
                holders.len() < 2 || !holders.iter().any(|hold| is_exclusive(hold.claim.client())),
                "{step:?} broke an exclusive hold: {holders:?}"
            );
            let has_semaphore = holders.iter().any(|hold| REQUESTS[hold.claim.client() as usize] != READER);
            prop_assert!(
                holders.len() < 2 || !has_semaphore || model.record.capacity != PermitRequest::READERS,
                "{step:?} turned a semaphore's claim into a reader: {:?}", model.record
            );

            let mut text = String::new();
            model.record.write(model.now, &mut text);
            let read = Record::read(&text, model.now, Tokens::PER_WRITE.into()).unwrap();
            prop_assert_eq!(read.view(model.now).holders.len(), holders.len());
            prop_assert!(model.record.is_idle() || read.queue == model.record.queue);
        }
    }
}
