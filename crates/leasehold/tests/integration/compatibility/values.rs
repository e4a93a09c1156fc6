//! Names, policies, times, tokens, claims, parsed URLs, and the traits of public types.

use leasehold::fence::{Checker, Fence, FencedWrite, RedisFence, SqlFence};
use leasehold::url::{Scheme, Url};
use leasehold::{
    About, ClaimId, ClaimInfo, ClaimState, Client, ClientInfo, Credentials, Durability, Failure,
    HoldPolicy, Instant, NameError, Owner, Party, PartyState, PolicyError, Renewal, ResourceName,
    Timing, Token, Want, blocking,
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
        (policy.beat(), policy.place_life()),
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

#[test]
fn policy_caps_heartbeat_interval() {
    let mut policy = HoldPolicy::default();
    assert_eq!(policy.longest_beat, HoldPolicy::LONGEST_BEAT);
    assert_eq!(HoldPolicy::LONGEST_BEAT, Duration::from_secs(2));

    policy.longest_beat = Duration::from_secs(1);

    assert_eq!(policy.beat(), Duration::from_secs(1));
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
fn claim_ids_permit_requests_and_owners_are_stable() {
    let claim = ClaimId::new(1, 2);
    let text = "00000000000000010000000000000002";
    assert_eq!((claim.client(), claim.serial()), (1, 2));
    assert_eq!(
        (claim.to_string().as_str(), &claim.digits()[..]),
        (text, text.as_bytes())
    );
    assert_eq!(text.parse(), Ok(claim));
    assert!("x".parse::<ClaimId>().is_err());

    let request = Want::new(2, 3).unwrap();
    assert_eq!(
        (
            request.permits(),
            request.capacity(),
            request.is_exclusive()
        ),
        (2, 3, false)
    );
    assert!(Want::ALL_OF_ONE.is_exclusive());

    assert_ne!(Owner::new(), Owner::new());
    assert_eq!(Owner::current_thread(), Owner::current_thread());
}

#[test]
fn permit_request_adapts_to_capacity_in_use() {
    assert_eq!(Want::READERS, 65_536);
    assert!(Want::AS_HELD.is_exclusive());
    let fit = |permits, capacity, in_use| Want::new(permits, capacity).unwrap().permits_of(in_use);
    assert_eq!([fit(1, 5, 10), fit(3, 5, 2), fit(5, 5, 10)], [1, 2, 10]);
}

#[test]
fn urls_are_parsed_and_redacted() {
    let url = Url::parse("redis://app:secret@host:1/2?prefix=app:");

    assert_eq!(url.scheme(), Some(Scheme::Redis));
    assert!(Scheme::Redis.is_redis() && Scheme::Redis.has_password());
    assert_eq!(
        (url.hosts(), url.path(), url.query()),
        ("host:1", "/2", Some("prefix=app:"))
    );
    let texts = [
        url.redacted(),
        url.without_login(),
        url.title(),
        url.identity(),
        url.literal_identity(),
    ];
    assert!(
        texts
            .iter()
            .all(|text| text.contains("host") && !text.contains("secret")),
        "{texts:?}"
    );
    assert_eq!((url.tls_warning(), url.database_of_user()), (None, None));
    let rotated = Url::parse("redis://app:other@host:1/2?prefix=app:").credentials_for(&url);
    assert!(rotated.is_some());
    let _builder = Client::builder().credentials(|| Ok(Credentials::password("other").user("app")));
}

#[test]
fn deprecated_names_still_work() {
    let about: leasehold::engine::About = About::this_process(None);
    let party: leasehold::engine::Party = Party::default();
    let state: leasehold::engine::PartyState = PartyState::Ghost;

    assert_eq!(about, ClientInfo::this_process(None));
    assert_eq!((party, state), (ClaimInfo::default(), ClaimState::Cooldown));
    assert_eq!(Failure::Spent, Failure::GrantTooLate);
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
