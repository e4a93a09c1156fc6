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
            return glob_match(pattern, name);
        }

        let contains = |text: &str| text.to_lowercase().contains(&self.text);
        self.text.is_empty()
            || contains(name)
            || holders.any(|holder| contains(&view::client_text(holder)))
    }
}

/// Returns true if the whole `name` matches: `*` stands for any text, `?` for one character.
pub fn glob_match(pattern: &str, name: &str) -> bool {
    let pattern: Vec<char> = pattern.chars().collect();
    let name: Vec<char> = name.chars().collect();

    let mut pat_pos = 0;
    let mut name_pos = 0;
    // The last star, and where its match ends. Only this star ever needs backtracking.
    let mut star = None;

    while name_pos < name.len() {
        match pattern.get(pat_pos) {
            Some('*') => {
                star = Some((pat_pos, name_pos));
                pat_pos += 1;
            }
            Some(&next) if next == '?' || next == name[name_pos] => {
                pat_pos += 1;
                name_pos += 1;
            }
            _ => match star {
                Some((star_pos, from)) => {
                    star = Some((star_pos, from + 1));
                    pat_pos = star_pos + 1;
                    name_pos = from + 1;
                }
                None => return false,
            },
        }
    }

    pattern[pat_pos..].iter().all(|&rest| rest == '*')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn star_matches_any_text_and_question_mark_one_char() {
        for (pattern, name) in [
            ("*", ""),
            ("a*", "a"),
            ("*:pay", "order:1:pay"),
            ("a?c", "aéc"),
            ("*a*b*", "xaybz"),
            ("**", "x"),
        ] {
            assert!(glob_match(pattern, name), "{pattern} {name}");
        }

        for (pattern, name) in [
            ("", "a"),
            ("a", "ab"),
            ("?", ""),
            ("a*b", "abc"),
            ("*a*b*", "ba"),
            ("a", "A"),
        ] {
            assert!(!glob_match(pattern, name), "{pattern} {name}");
        }
    }
}
