//! The search filter of `top` and the dashboard.

use crate::output::view;
use leasehold::ClaimInfo;
use wildmatch::WildMatch;

/// A glob as in `list` if it has `*` or `?`, otherwise a substring of the name or of a holder.
pub struct Filter {
    pattern: Option<WildMatch>,
    text: String,
}

impl Filter {
    /// Parses the text that a user typed.
    pub fn new(filter: &str) -> Filter {
        Filter {
            pattern: filter.contains(['*', '?']).then(|| WildMatch::new(filter)),
            text: filter.to_lowercase(),
        }
    }

    /// Returns true if the lock with this name and these holders passes the filter.
    pub fn matches<'a>(
        &self,
        name: &str,
        mut holders: impl Iterator<Item = &'a ClaimInfo>,
    ) -> bool {
        if let Some(pattern) = &self.pattern {
            return pattern.matches(name);
        }

        let contains = |text: &str| text.to_lowercase().contains(&self.text);
        self.text.is_empty()
            || contains(name)
            || holders.any(|holder| contains(&view::client_text(holder)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn matches(pattern: &str, name: &str) -> bool {
        Filter::new(pattern).matches(name, std::iter::empty())
    }

    #[test]
    fn star_matches_any_text_and_question_mark_one_char() {
        for (pattern, name) in [
            ("*", ""),
            ("a*", "a"),
            ("*:pay", "order:1:pay"),
            ("a?c", "aéc"),
            ("*a*b*", "xaybz"),
            ("**", "x"),
            ("*b", "*ab"),
            ("[a]*", "[a]1"),
        ] {
            assert!(matches(pattern, name), "{pattern} {name}");
        }

        for (pattern, name) in [
            ("a?", "abc"),
            ("?", ""),
            ("a*b", "abc"),
            ("*a*b*", "ba"),
            ("a*", "A"),
        ] {
            assert!(!matches(pattern, name), "{pattern} {name}");
        }
    }
}
