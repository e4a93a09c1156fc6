//! The value of `--fallback`.

use crate::output::invisible::is_invisible;
use leasehold::Error;
use leasehold::url::Url;
use serde::{Deserialize, Serialize};

/// What serves locks while the store is down. Child processes get it as the option's text.
#[derive(Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub(super) enum FallbackChoice {
    Database(Box<Url>),
    /// The process continues without a store.
    LocalUnsafe,
}

const LOCAL_UNSAFE: &str = "local-unsafe";

impl FallbackChoice {
    pub(super) fn parse(text: &str) -> Result<FallbackChoice, Error> {
        let word = text.trim_matches(|c: char| c.is_whitespace() || is_invisible(c));
        if word.eq_ignore_ascii_case(LOCAL_UNSAFE) {
            return Ok(FallbackChoice::LocalUnsafe);
        }
        Ok(FallbackChoice::Database(Box::new(Url::parse(text)?)))
    }

    pub(super) fn database(&self) -> Option<&Url> {
        match self {
            FallbackChoice::Database(url) => Some(url),
            FallbackChoice::LocalUnsafe => None,
        }
    }
}

impl From<FallbackChoice> for String {
    fn from(choice: FallbackChoice) -> String {
        choice
            .database()
            .map_or_else(|| LOCAL_UNSAFE.to_owned(), Url::text)
    }
}

impl TryFrom<String> for FallbackChoice {
    type Error = Error;

    fn try_from(text: String) -> Result<FallbackChoice, Error> {
        FallbackChoice::parse(&text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn child_process_gets_the_text_of_the_option() {
        for text in ["local-unsafe", "postgres://u:secret@h/app"] {
            let choice: FallbackChoice = serde_json::from_value(json!(text)).unwrap();

            assert_eq!(choice.database().is_none(), text == "local-unsafe");
            assert_eq!(json!(choice), text);
        }
    }
}
