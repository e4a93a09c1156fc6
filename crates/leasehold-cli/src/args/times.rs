//! Parsers for durations on the command line.

use leasehold::HoldPolicy;
use std::time::Duration;

/// How long to wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wait {
    /// Until the lock is granted.
    Forever,
    /// At most this long.
    For(Duration),
}

/// Parses a duration of any length.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    parse_with_hint(text, "write a time such as 500ms, 10s or 1h 30m")
}

fn parse_with_hint(text: &str, hint: &str) -> Result<Duration, String> {
    let is_number = text
        .bytes()
        .all(|byte| byte.is_ascii_digit() || byte == b'.');
    if is_number && text.parse::<f64>().is_ok_and(|number| number != 0.0) {
        return Err(format!("a time needs a unit: {text}s, {text}ms or {text}m"));
    }

    // Upper-case units are rejected, since `5M` would be five months.
    let lowercase = text.to_lowercase();
    if lowercase != text && humantime::parse_duration(&lowercase).is_ok() {
        return Err(format!("units must be lower case: {lowercase}"));
    }

    humantime::parse_duration(text).map_err(|_| hint.into())
}

/// Parses a duration of at most 24 h, the limit of a hold policy.
pub fn parse_up_to_a_day(text: &str) -> Result<Duration, String> {
    let duration = parse_duration(text)?;
    if duration > HoldPolicy::MAX_TTL {
        Err("must be at most 24h".into())
    } else {
        Ok(duration)
    }
}

/// Parses a non-zero duration.
pub fn parse_positive(text: &str) -> Result<Duration, String> {
    let duration = parse_duration(text)?;
    let error = "must be more than zero; omit the option for no limit";
    if duration.is_zero() {
        Err(error.into())
    } else {
        Ok(duration)
    }
}

/// Parses a TTL.
pub fn parse_ttl(text: &str) -> Result<Duration, String> {
    let duration = parse_up_to_a_day(text)?;
    if duration < HoldPolicy::MIN_TTL {
        Err("must be at least 400ms".into())
    } else {
        Ok(duration)
    }
}

/// Parses the value of `--wait`.
pub fn parse_wait(text: &str) -> Result<Wait, String> {
    let keywords = ["forever", "inf", "infinite", "infinity"];
    if keywords.iter().any(|word| text.eq_ignore_ascii_case(word)) {
        return Ok(Wait::Forever);
    }

    parse_with_hint(
        text,
        "write `forever`, `0s` to try once, or a time such as 10s or 5m",
    )
    .map(Wait::For)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ambiguous_duration_is_rejected_with_hint() {
        for (text, hint) in [
            ("5M", "units must be lower case: 5m"),
            ("1h 5M", "units must be lower case: 1h 5m"),
            ("10S", "units must be lower case: 10s"),
            ("1.5", "a time needs a unit: 1.5s"),
            ("inf", "write a time such as"),
            ("-1", "write a time such as"),
        ] {
            let error = parse_duration(text).unwrap_err();
            assert!(error.starts_with(hint), "{text}: {error}");
        }
        assert_eq!(parse_duration("5m"), Ok(Duration::from_mins(5)));
    }
}
