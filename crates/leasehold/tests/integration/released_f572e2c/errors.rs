//! `Error` and `ErrorKind`.

use leasehold::{Error, ErrorKind, HoldPolicy, NameError, PolicyError, ResourceName};
use std::error::Error as _;
use std::time::Duration;

#[test]
fn kinds() {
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
fn what_an_error_tells() {
    let name = ResourceName::new("a").unwrap();
    let cause = std::io::Error::other("the cause");

    let error = Error::new(ErrorKind::Unavailable, "no answer").on("redis").about(&name);
    assert!(!error.outcome_unknown());
    let error = error.maybe_done().caused_by(cause);

    assert!(error.outcome_unknown());
    assert_eq!((error.engine(), error.resource()), (Some("redis"), Some(&name)));
    assert_eq!(error.source().unwrap().to_string(), "the cause");
    assert_eq!(error.to_string(), "redis: no answer (resource \"a\")");
    assert!(format!("{error:?}").ends_with("the cause"));
}

#[test]
fn errors_that_become_one() {
    let name: NameError = ResourceName::new("").unwrap_err();
    let policy: PolicyError = HoldPolicy::with_ttl(Duration::ZERO).check().unwrap_err();

    for error in [Error::from(name), Error::from(policy)] {
        assert_eq!(error.kind(), ErrorKind::Config);
    }
}
