//! What the tests of URLs share.

use super::Url;
use crate::error::Error;

pub(super) fn parse(text: &str) -> Url {
    Url::parse(text).unwrap_or_else(|error| panic!("{text}: {error}"))
}

/// Returns a connection string as a URL.
pub(super) fn text_of(text: &str) -> Result<String, Error> {
    Url::parse(text).map(|url| url.text())
}

pub(super) fn warnings_of(text: &str) -> Vec<String> {
    parse(text).warnings()
}
