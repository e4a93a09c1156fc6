//! Names, policies, times, tokens, claims, and the traits of public types.

use leasehold::fence::{Checker, Fence, FencedWrite, RedisFence, SqlFence};
use leasehold::{
    ClaimId, ClaimState, ClientInfo, Durability, HoldPolicy, Instant, NameError, Owner,
    PolicyError, Renewal, ResourceName, Timing, Token, blocking,
};
use std::fmt::Debug;
use std::hash::Hash;
use std::time::Duration;

const TIME_UNIT: Duration = Duration::from_secs(1);

#[test]
fn names_are_joined_striped_and_validated() {
    let name = ResourceName::of("order", "123", "pay").unwrap();
    assert_eq!(
        (name.as_str(), name.to_string().as_str()),
        ("order:123:pay", name.as_ref())
    );
    assert_eq!(
        name.stripe("buyer 42", 1).unwrap().as_str(),
        "order:123:pay#0/1"
    );
    // Every version must map a key to the same stripe.
    let stock = ResourceName::new("stock:7").unwrap();
    assert_eq!(
        stock.stripe("buyer 42", 16).unwrap().as_str(),
        "stock:7#2/16"
    );

    let bytes = ResourceName::MAX_BYTES + 1;
    let part = String::new();
    for (result, error) in [
        (ResourceName::new(""), NameError::Empty),
        (
            ResourceName::new("a\n"),
            NameError::Control {
                at: 1,
                character: '\n',
            },
        ),
        (
            ResourceName::new(&"x".repeat(bytes)),
            NameError::TooLong { bytes },
        ),
        (ResourceName::of("", "b", "c"), NameError::Part { part }),
        (name.stripe("a", 0), NameError::NoStripes),
    ] {
        assert!(!error.to_string().is_empty());
        assert_eq!(result, Err(error));
    }
}

#[test]
fn policy_has_defaults_and_checks_limits() {
    let mut policy = HoldPolicy::with_ttl(TIME_UNIT * 4);
    policy.check().unwrap();
    assert_eq!(
        (policy.heartbeat_interval(), policy.entry_ttl()),
        (TIME_UNIT, TIME_UNIT * 3)
    );
    assert_eq!((policy.renew, policy.max_hold), (Renewal::Auto, None));
    assert_eq!(
        (policy.min_hold, policy.lock_delay),
        (Duration::ZERO, Duration::ZERO)
    );
    assert_eq!(policy.durability, Durability::Server);

    policy.ttl = HoldPolicy::MAX_TTL + TIME_UNIT;
    let at_least = HoldPolicy::MIN_TTL;
    let at_most = HoldPolicy::MAX_TTL;
    let error = PolicyError {
        what: "ttl",
        got: policy.ttl,
        at_least,
        at_most,
    };
    assert_eq!(policy.check(), Err(error));
    assert!(
        error.to_string().starts_with("ttl must be at least 400ms"),
        "{error}"
    );
}

/// The matches have no wildcard, because a new variant would break exhaustive matches by users.
#[test]
fn policy_enums_can_be_matched_exhaustively() {
    let renewal = |renewal| match renewal {
        Renewal::Auto => "auto",
        Renewal::Off => "off",
    };
    let durability = |durability| match durability {
        Durability::Server => "server",
        Durability::Replicas(_) => "replicas",
        Durability::Fsync => "disk",
    };
    assert_eq!(
        [Renewal::default(), Renewal::Off].map(renewal),
        ["auto", "off"]
    );

    let all = [
        Durability::default(),
        Durability::Replicas(2),
        Durability::Fsync,
    ];
    assert_eq!(all.map(durability), ["server", "replicas", "disk"]);
}

#[test]
fn instants_and_timing_compute_deadlines() {
    let start = Instant::from_nanos(1_000_000_000);
    assert_eq!((start + TIME_UNIT).since(start), TIME_UNIT);
    assert_eq!(
        (start + TIME_UNIT).before(TIME_UNIT).as_nanos(),
        start.as_nanos()
    );
    assert_eq!(start + Duration::MAX, Instant::FAR);

    let Timing { drift_ppm, margin } = Timing::default();
    assert_eq!((drift_ppm, margin), (10_000, Duration::from_millis(2)));
    let exact = Timing {
        drift_ppm: 0,
        margin: Duration::ZERO,
    };
    assert_eq!(exact.deadline(start, TIME_UNIT), start + TIME_UNIT);
}

#[test]
fn token_packs_epoch_and_counter() {
    let token = Token::new(1, 7).unwrap();
    assert_eq!((token.epoch(), token.counter()), (1, 7));
    assert_eq!(
        (token.as_u64(), token.as_i64()),
        ((1 << 53) + 7, (1 << 53) + 7)
    );
    assert_eq!(token.to_string(), token.as_u64().to_string());
    assert_eq!(token.after(2), Token::new(1, 9));
    assert!(token > Token::new(0, Token::MAX_COUNTER).unwrap());
}

#[test]
fn claim_ids_and_owners_are_stable() {
    let claim = ClaimId::new(1, 2);
    let text = "00000000000000010000000000000002";
    assert_eq!((claim.client(), claim.serial()), (1, 2));
    assert_eq!(
        (claim.to_string().as_str(), &claim.digits()[..]),
        (text, text.as_bytes())
    );
    assert_eq!(text.parse(), Ok(claim));
    assert!("x".parse::<ClaimId>().is_err());

    assert_ne!(Owner::new(), Owner::new());
    assert_eq!(Owner::current_thread(), Owner::current_thread());
}

#[test]
fn client_info_and_states_keep_their_json() {
    let client = ClientInfo {
        host: "h".into(),
        pid: 7,
        program: "p".into(),
        label: None,
    };
    let states = [
        ClaimState::Live,
        ClaimState::Detached,
        ClaimState::Cooldown,
        ClaimState::Revoked,
        ClaimState::Unreachable,
    ];

    // Other clients read this JSON from the store.
    let text = r#"{"host":"h","pid":7,"program":"p"}"#;
    assert_eq!(serde_json::to_string(&client).unwrap(), text);
    assert_eq!(serde_json::from_str::<ClientInfo>(text).unwrap(), client);
    assert_eq!(
        serde_json::json!(states),
        serde_json::json!(["live", "detached", "cooldown", "revoked", "unreachable"])
    );
}

/// Compile-time checks of trait bounds.
const _: () = {
    const fn is_shared<T: Debug + Send + Sync + 'static>() {}
    const fn is_handle<T: Clone + Debug + Send + Sync + 'static>() {}
    const fn is_value<T: Clone + Debug + Eq + Send + Sync>() {}
    const fn is_key<T: Copy + Eq + Hash>() {}

    is_handle::<(
        leasehold::Lock,
        leasehold::RwLock,
        leasehold::LockSet,
        leasehold::GuardSet,
    )>();
    is_handle::<(leasehold::Election, leasehold::LeaderChanges)>();
    is_handle::<(
        blocking::Lock,
        blocking::RwLock,
        blocking::LockSet,
        blocking::GuardSet,
    )>();
    is_handle::<(blocking::Election, blocking::LeaderChanges)>();
    is_shared::<(Checker, FencedWrite)>();
    is_value::<(Fence, RedisFence, SqlFence)>();
    is_key::<Fence>();
};
