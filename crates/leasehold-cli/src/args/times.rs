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
pub fn span(text: &str) -> Result<Duration, String> {
    span_or(text, "write a time such as 500ms, 10s or 1h 30m")
}

fn span_or(text: &str, hint: &str) -> Result<Duration, String> {
    let is_number = text.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.');
    if is_number && text.parse::<f64>().is_ok_and(|number| number != 0.0) {
        return Err(format!("a time needs a unit: {text}s, {text}ms or {text}m"));
    }
    // Otherwise `5M` would be five months.
    let small = text.to_lowercase();
    if small != text && humantime::parse_duration(&small).is_ok() {
        return Err(format!("units must be lower case: {small}"));
    }
    humantime::parse_duration(text).map_err(|_| hint.into())
}

/// Parses a duration of at most 24 h, the limit of a hold policy.
pub fn up_to_a_day(text: &str) -> Result<Duration, String> {
    let span = span(text)?;
    if span > HoldPolicy::MAX_TTL { Err("at most 24h".into()) } else { Ok(span) }
}

/// Parses a non-zero duration.
pub fn positive(text: &str) -> Result<Duration, String> {
    let span = span(text)?;
    let error = "must be more than zero; omit the option for no limit";
    if span.is_zero() { Err(error.into()) } else { Ok(span) }
}

/// Parses a TTL.
pub fn ttl(text: &str) -> Result<Duration, String> {
    let span = up_to_a_day(text)?;
    if span < HoldPolicy::MIN_TTL { Err("at least 400ms".into()) } else { Ok(span) }
}

/// Parses the value of `--wait`.
pub fn wait(text: &str) -> Result<Wait, String> {
    let endless = ["forever", "inf", "infinite", "infinity"];
    if endless.iter().any(|word| text.eq_ignore_ascii_case(word)) {
        return Ok(Wait::Forever);
    }
    span_or(text, "write `forever`, `0s` to try once, or a time such as 10s or 5m").map(Wait::For)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_that_means_something_else_is_refused_with_the_right_form() {
        for (text, way_out) in [
            ("5M", "units must be lower case: 5m"),
            ("1h 5M", "units must be lower case: 1h 5m"),
            ("10S", "units must be lower case: 10s"),
            ("1.5", "a time needs a unit: 1.5s"),
            ("inf", "write a time such as"),
            ("-1", "write a time such as"),
        ] {
            let told = span(text).unwrap_err();
            assert!(told.starts_with(way_out), "{text}: {told}");
        }
        assert_eq!(span("5m"), Ok(Duration::from_secs(300)));
    }
}
