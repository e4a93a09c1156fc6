//! The search filter of `top` and the dashboard.

use crate::output::view;
use leasehold::ClaimInfo;

/// A glob as in `list` if it has `*` or `?`, otherwise a substring of the name or of a holder.
pub struct Filter<'f> {
    pattern: Option<&'f str>,
    text: String,
}

impl Filter<'_> {
    /// Parses the text that a user typed.
    pub fn new(filter: &str) -> Filter<'_> {
        Filter {
            pattern: filter.contains(['*', '?']).then_some(filter),
            text: filter.to_lowercase(),
        }
    }

    /// Returns true if the lock with this name and these holders passes the filter.
    pub fn matches<'a>(
        &self,
        name: &str,
        mut holders: impl Iterator<Item = &'a ClaimInfo>,
    ) -> bool {
        if let Some(pattern) = self.pattern {
            return matches(pattern, name);
        }
        let is_in = |text: &str| text.to_lowercase().contains(&self.text);
        self.text.is_empty()
            || is_in(name)
            || holders.any(|holder| is_in(&view::client_text(holder)))
    }
}

/// Returns true if the whole `name` matches: `*` stands for any text, `?` for one character.
pub fn matches(pattern: &str, name: &str) -> bool {
    let (pattern, name): (Vec<char>, Vec<char>) =
        (pattern.chars().collect(), name.chars().collect());
    let (mut at, mut seen) = (0, 0);
    // The last star, and where its match ends. Only this star ever needs backtracking.
    let mut star = None;
    while seen < name.len() {
        match pattern.get(at) {
            Some('*') => {
                star = Some((at, seen));
                at += 1;
            }
            Some(&wanted) if wanted == '?' || wanted == name[seen] => {
                (at, seen) = (at + 1, seen + 1)
            }
            _ => match star {
                Some((place, from)) => {
                    star = Some((place, from + 1));
                    (at, seen) = (place + 1, from + 1);
                }
                None => return false,
            },
        }
    }
    pattern[at..].iter().all(|&rest| rest == '*')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_star_is_any_text_and_a_question_mark_one_character() {
        for (pattern, name) in [
            ("*", ""),
            ("a*", "a"),
            ("*:pay", "order:1:pay"),
            ("a?c", "aéc"),
            ("*a*b*", "xaybz"),
            ("**", "x"),
        ] {
            assert!(matches(pattern, name), "{pattern} {name}");
        }
        for (pattern, name) in
            [("", "a"), ("a", "ab"), ("?", ""), ("a*b", "abc"), ("*a*b*", "ba"), ("a", "A")]
        {
            assert!(!matches(pattern, name), "{pattern} {name}");
        }
    }
}
