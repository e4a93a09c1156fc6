//! Derives the mutants of a Lua script. It reads single lines, which is enough for our scripts.
//!
//! A *mutant* is a copy of the script with one deliberate bug: a negated condition, or a write to
//! Redis that is left out. `cargo xtask mutants` expects a test to fail for each of them.

use std::ops::Range;

/// The Redis commands that only read. Every other command counts as a write, so a new one is
/// mutated without a change here.
const READ_COMMANDS: [&str; 11] = [
    "EXISTS", "GET", "HEXISTS", "HGET", "HGETALL", "HLEN", "HMGET", "LINDEX", "LRANGE", "PTTL",
    "TIME",
];

const OPPOSITES: [(&str, &str); 6] = [
    (" == ", " ~= "),
    (" ~= ", " == "),
    (" < ", " >= "),
    (" >= ", " < "),
    (" > ", " <= "),
    (" <= ", " > "),
];

/// Starts each mutant. It defines the function that is called in place of a write.
pub const PRELUDE: &str = "local function dropped() return 0 end\n";

/// A script with one changed line.
#[derive(Debug)]
pub struct Mutant {
    pub line_number: usize,
    /// The changed line, without its indentation.
    pub line: String,
    pub source: String,
}

/// A part of a line, and what replaces it.
type Edit = (Range<usize>, String);

/// Returns one mutant for each possible edit of a line that is not a comment.
pub fn mutants(source: &str) -> Vec<Mutant> {
    let lines: Vec<&str> = source.lines().collect();
    let code = lines
        .iter()
        .enumerate()
        .filter(|(_, line)| !line.trim_start().starts_with("--"));
    let mut mutants = Vec::new();

    for (index, line) in code {
        for (range, text) in [negations(line), dropped_writes(line)].concat() {
            let mut changed = (*line).to_owned();
            changed.replace_range(range, &text);

            let body = [&lines[..index], &[&changed], &lines[index + 1..]]
                .concat()
                .join("\n");
            mutants.push(Mutant {
                line_number: index + 1,
                line: changed.trim().to_owned(),
                source: format!("{PRELUDE}{body}\n"),
            });
        }
    }
    mutants
}

/// Negates the condition of a branch or a loop, and each comparison on the line. A comparison that
/// is the whole condition is skipped, since it would give the same mutant twice.
fn negations(line: &str) -> Vec<Edit> {
    let condition = [("if ", " then"), ("while ", " do")]
        .into_iter()
        .find_map(|(before, after)| Some(line.find(before)? + before.len()..line.find(after)?));
    let is_compound = |text: &str| text.contains(" and ") || text.contains(" or ");
    let simple = condition
        .clone()
        .filter(|range| !is_compound(&line[range.clone()]))
        .unwrap_or_default();

    let mut edits =
        Vec::from_iter(condition.map(|range| (range.clone(), format!("not ({})", &line[range]))));
    for (operator, opposite) in OPPOSITES {
        let places = line
            .match_indices(operator)
            .filter(|(at, _)| !simple.contains(at));
        edits.extend(places.map(|(at, _)| (at..at + operator.len(), opposite.to_owned())));
    }
    edits
}

/// Replaces the function name of each call that writes with `dropped`.
fn dropped_writes(line: &str) -> Vec<Edit> {
    let calls = line.match_indices("call('").filter_map(|(at, opening)| {
        let (command, _) = line[at + opening.len()..].split_once('\'')?;
        // The name starts earlier if it is `redis.call` or `redis.pcall`.
        let start = line[..at]
            .trim_end_matches('p')
            .trim_end_matches("redis.")
            .len();

        (!READ_COMMANDS.contains(&command)).then(|| (start..at + "call".len(), "dropped".into()))
    });
    calls.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines(source: &str) -> Vec<String> {
        mutants(source)
            .into_iter()
            .map(|mutant| mutant.line)
            .collect()
    }

    #[test]
    fn conditions_and_their_comparisons_are_negated_once() {
        assert_eq!(
            lines("-- if a then\n  while a <= 0 do"),
            ["while not (a <= 0) do"]
        );
        assert_eq!(
            lines("if a and b == 1 then"),
            ["if not (a and b == 1) then", "if a and b ~= 1 then"]
        );
        assert_eq!(
            lines("return a < b and 1 or 2"),
            ["return a >= b and 1 or 2"]
        );
    }

    #[test]
    fn only_writes_are_dropped() {
        assert_eq!(
            lines("x = redis.pcall('SET', a, call('GET', b))"),
            ["x = dropped('SET', a, call('GET', b))"]
        );
    }
}
