//! The option `--any`, which lists the members of a pool.

use clap::Args;
use leasehold::{LockPool, ResourceName};

/// The members of a pool. Without the option, the name is that of a lock.
#[derive(Clone, Debug, Args)]
pub struct PoolArgs {
    /// Use NAME as a pool, and take any one of the locks NAME:MEMBER: red,green,blue, or 0..3 for a
    /// range that includes both ends
    #[arg(long, value_name = "MEMBERS", value_parser = parse_members, conflicts_with_all = ["shared", "permits"])]
    any: Option<Members>,
}

/// A type of its own, since clap would take a `Vec` for an option that is repeated.
#[derive(Clone, Debug)]
struct Members(Vec<String>);

impl PoolArgs {
    /// Returns the members, if the option was given.
    pub fn members(&self) -> Option<Vec<String>> {
        self.any.clone().map(|members| members.0)
    }

    /// Returns a warning if a member is probably a mistyped range. It may be a valid name.
    pub fn warning(&self) -> Option<String> {
        let members = &self.any.as_ref()?.0;
        if let [only] = &members[..]
            && let Ok(size @ 2..) = only.parse::<u64>()
        {
            return Some(format!(
                "the pool has the single member {size}; for {size} members, write --any 0..{}",
                size - 1
            ));
        }

        members.iter().find_map(|member| {
            let (first, last) = split_range(member)?;
            Some(format!(
                "{member} is taken as one member; write a range as {first}..{last}"
            ))
        })
    }
}

/// Limits the ranges, which may overlap, before their duplicates are removed.
const MAX_LISTED_MEMBERS: usize = 16 * LockPool::MAX_MEMBERS;

fn too_many_members() -> String {
    format!("a pool can have at most {} members", LockPool::MAX_MEMBERS)
}

fn parse_members(text: &str) -> Result<Members, String> {
    check_notation(text)?;

    let mut members = Vec::new();
    for item in text.split(',').map(str::trim) {
        if let Some((first, last)) = item.split_once("..") {
            members.extend(parse_range(first.trim(), last.trim())?);
            if members.len() > MAX_LISTED_MEMBERS {
                return Err(too_many_members());
            }
        } else if !item.is_empty() {
            if !text.contains(',') {
                check_only_member(item)?;
            }
            members.push(item.to_owned());
        }
    }

    members.sort();
    members.dedup();
    Ok(Members(members))
}

/// The commas of Chinese and Japanese keyboards.
const WIDE_COMMAS: [char; 2] = ['，', '、'];

/// `cmd.exe` and env files keep quotes.
const QUOTES: [char; 6] = ['\'', '"', '“', '”', '‘', '’'];

/// Rejects a list in another notation. Its punctuation would become part of the members, and so
/// select other locks than intended.
fn check_notation(text: &str) -> Result<(), &'static str> {
    if is_in_brackets(text.trim()) {
        return Err("write the list without brackets, such as red,green");
    }
    if text.contains(WIDE_COMMAS) {
        return Err("separate the members with ASCII commas, such as red,green");
    }

    let is_quoted = |item: &str| item.starts_with(QUOTES) || item.ends_with(QUOTES);
    if text.split(',').map(str::trim).any(is_quoted) {
        return Err("a member starts or ends with a quote: remove the quotes");
    }

    Ok(())
}

/// Returns true if one pair of brackets encloses the whole text, unlike in `[::1],[::2]`.
fn is_in_brackets(text: &str) -> bool {
    [('[', ']'), ('{', '}'), ('(', ')')]
        .into_iter()
        .any(|(open, close)| {
            let inner = text
                .strip_prefix(open)
                .and_then(|rest| rest.strip_suffix(close));
            inner.is_some_and(|inner| !inner.contains(close))
        })
}

/// Returns the ends of a range in another notation, such as `0-3` or `0:3`.
fn split_range(item: &str) -> Option<(u64, u64)> {
    let (first, last) = item.split_once(['-', '–', '…', ':'])?;
    let first = first.parse().ok()?;
    let last = last.parse().ok()?;
    (first < last).then_some((first, last))
}

/// Leading zeros are kept, so `08..10` is `08,09,10`.
fn parse_range(first: &str, last: &str) -> Result<Vec<String>, String> {
    let (Ok(start), Ok(end)) = (first.parse::<u64>(), last.parse::<u64>()) else {
        return Err("a range has two whole numbers, such as 0..3".into());
    };
    if end < start {
        return Err(format!("write the smaller number first: {last}..{first}"));
    }

    if end - start >= LockPool::MAX_MEMBERS as u64 {
        return Err(too_many_members());
    }
    if first.len() > ResourceName::MAX_BYTES {
        let max = ResourceName::MAX_BYTES;
        return Err(format!("a lock's name can have at most {max} bytes"));
    }

    let width = if first.starts_with('0') {
        first.len()
    } else {
        0
    };
    Ok((start..=end)
        .map(|number| format!("{number:0width$}"))
        .collect())
}

/// A list with another separator would silently be a pool of one, whose member does not exist.
fn check_only_member(item: &str) -> Result<(), String> {
    let advice = match split_range(item) {
        Some((first, last)) => format!("write a range as {first}..{last}"),
        _ if item.contains(|c: char| c.is_whitespace() || ";|".contains(c)) => {
            "separate the members with commas".into()
        }
        _ => return Ok(()),
    };
    Err(format!(
        "{advice}, or add a comma if this is a single member"
    ))
}
