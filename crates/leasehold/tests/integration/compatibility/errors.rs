//! `Error` and `ErrorKind`.

use leasehold::{
    Error, ErrorKind, EventKind, Failure, HoldPolicy, NameError, PolicyError, ResourceName,
};
use std::assert_matches;
use std::error::Error as _;
use std::time::Duration;

#[test]
fn constructors_set_kind_and_message() {
    for (error, kind) in [
        (Error::config("x"), ErrorKind::Config),
        (Error::lost("x"), ErrorKind::Lost),
        (Error::permission("x"), ErrorKind::Permission),
        (Error::unavailable("x"), ErrorKind::Unavailable),
        (Error::unsupported("x"), ErrorKind::Unsupported),
    ] {
        assert_eq!((error.kind(), error.to_string().as_str()), (kind, "x"));
    }
}

#[test]
fn error_reports_engine_resource_and_cause() {
    let name = ResourceName::new("a").unwrap();
    let cause = std::io::Error::other("the cause");

    let error = Error::new(ErrorKind::Unavailable, "no answer")
        .with_engine("redis")
        .with_resource(&name);
    assert!(!error.outcome_unknown());
    let error = error.with_unknown_outcome().caused_by(cause);

    assert!(error.outcome_unknown());
    assert_eq!(
        (error.engine(), error.resource()),
        (Some("redis"), Some(&name))
    );
    assert_eq!(error.source().unwrap().to_string(), "the cause");
    assert_eq!(error.to_string(), "redis: no answer (resource \"a\")");
    assert!(format!("{error:?}").ends_with("the cause"));
}

#[test]
fn name_and_policy_errors_convert_to_config_errors() {
    let name: NameError = ResourceName::new("").unwrap_err();
    let policy: PolicyError = HoldPolicy::with_ttl(Duration::ZERO).check().unwrap_err();

    for error in [Error::from(name), Error::from(policy)] {
        assert_eq!(error.kind(), ErrorKind::Config);
    }
}

#[test]
fn errors_can_be_compared_and_observed() {
    assert_eq!(Error::config("x"), Error::config("x"));
    assert_ne!(Error::config("x"), Error::lost("x"));
    assert_ne!(Failure::Error(Error::config("x")), Failure::Held);

    let what = EventKind::RequestFailed(Error::unavailable("x"));
    assert_matches!(
        what,
        EventKind::RequestFailed(error) if error.kind() == ErrorKind::Unavailable
    );
}

#[test]
fn wait_for_a_slot_has_its_own_events() {
    let events = [EventKind::SlotWaitStarted, EventKind::SlotWaitEnded];
    assert_eq!(format!("{events:?}"), "[SlotWaitStarted, SlotWaitEnded]");
}

#[tokio::test]
async fn overloaded_lock_has_its_own_flag_and_event() {
    let client = leasehold::Client::connect("memory:").await.unwrap();

    assert!(!client.inspect("a").await.unwrap().is_overloaded);
    assert_eq!(format!("{:?}", EventKind::OutsideQueue), "OutsideQueue");
}
