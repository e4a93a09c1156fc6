//! The search filter of `top` and the dashboard.

use crate::output::view;
use leasehold::ClaimInfo;
use wildmatch::WildMatch;

/// A glob as in `list` if it has `*` or `?`, otherwise a substring of the name or of a holder.
/// Both ignore case, and which separators stand between two words.
pub struct Filter {
    pattern: Option<WildMatch>,
    text: String,
}

impl Filter {
    /// Parses the text that a user typed.
    pub fn new(filter: &str) -> Filter {
        let text = normalize(filter.trim());
        Filter {
            pattern: filter.contains(['*', '?']).then(|| WildMatch::new(&text)),
            text,
        }
    }

    /// Returns true if the lock with this name and these holders passes the filter.
    pub fn matches<'a>(
        &self,
        name: &str,
        mut holders: impl Iterator<Item = &'a ClaimInfo>,
    ) -> bool {
        if let Some(pattern) = &self.pattern {
            return pattern.matches(&normalize(name));
        }

        let contains = |text: &str| normalize(text).contains(&self.text);
        self.text.is_empty()
            || contains(name)
            || holders.any(|holder| contains(&view::client_text(holder)))
    }
}

fn normalize(text: &str) -> String {
    let is_separator = |c: char| c.is_whitespace() || "-_:./".contains(c);
    let mut chars: Vec<char> = text
        .to_lowercase()
        .replace(is_separator, " ")
        .chars()
        .collect();
    chars.dedup_by(|next, previous| [*next, *previous] == [' '; 2]);
    String::from_iter(chars)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn matches(pattern: &str, name: &str) -> bool {
        Filter::new(pattern).matches(name, std::iter::empty())
    }

    #[test]
    fn case_separators_and_outer_spaces_are_ignored() {
        for filter in [
            "nightly report",
            "nightly  report",
            " report ",
            "Nightly*",
            "NIGHTLY_r*",
        ] {
            assert!(matches(filter, "nightly-Report"), "{filter}");
        }
        assert!(matches("order 1", "order::1"));
        assert!(!matches("order:19", "order:119"));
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

        for (pattern, name) in [("a?", "abc"), ("?", ""), ("a*b", "abc"), ("*a*b*", "ba")] {
            assert!(!matches(pattern, name), "{pattern} {name}");
        }
    }
}
