//! Human-readable formatting of durations and shell commands.

use crate::url::Url;
use std::time::Duration;

/// Formats a duration: 340ms, 12s, 3m 5s, 2h 1m.
pub fn format_duration(duration: Duration) -> String {
    let seconds = duration.as_secs();
    match seconds {
        0 => format!("{}ms", duration.as_millis()),
        1..60 => format!("{seconds}s"),
        60..3600 => format!("{}m {}s", seconds / 60, seconds % 60),
        3600..86_400 => format!("{}h {}m", seconds / 3600, seconds / 60 % 60),
        _ => format!("{}d {}h", seconds / 86_400, seconds / 3600 % 24),
    }
}

/// Quotes one word for a shell.
pub fn quoted(word: &str) -> String {
    let is_safe = |byte: u8| byte.is_ascii_alphanumeric() || b"-_./:=@%+,".contains(&byte);
    if !word.is_empty() && word.bytes().all(is_safe) {
        return word.into();
    }

    // `printf` produces the control characters, so that the command can be shown and pasted.
    if word.chars().any(char::is_control) {
        return format!(
            "\"$(printf '{}')\"",
            word.chars().map(escape_for_printf).collect::<String>()
        );
    }

    format!("'{}'", word.replace('\'', "'\\''"))
}

/// Escapes a character for a single-quoted `printf` format string.
fn escape_for_printf(character: char) -> String {
    match character {
        '\'' => "'\\''".into(),
        '\\' => "\\\\".into(),
        '%' => "%%".into(),
        control if control.is_control() => {
            let bytes = control.to_string().into_bytes();
            let escapes: Vec<String> = bytes.iter().map(|byte| format!("\\{byte:03o}")).collect();
            escapes.concat()
        }
        other => other.into(),
    }
}

/// Quotes and joins words into a shell command line.
pub fn command_line<S: AsRef<str>>(words: impl IntoIterator<Item = S>) -> String {
    words
        .into_iter()
        .map(|word| quoted(word.as_ref()))
        .collect::<Vec<_>>()
        .join(" ")
}

/// Returns a `leasehold` command line for the store at `url`. Omits a URL that has secrets.
pub fn leasehold<S: AsRef<str>>(
    url: &Url,
    command: &str,
    words: impl IntoIterator<Item = S>,
) -> String {
    let is_secret = url.has_secret();
    let mut args = vec!["leasehold".to_owned(), command.to_owned()];
    if !is_secret {
        args.extend(["--url".to_owned(), url.text()]);
    }
    args.extend(words.into_iter().map(|word| word.as_ref().to_owned()));

    command_line(args)
        + if is_secret {
            "    # with the store's URL in LEASEHOLD_URL"
        } else {
            ""
        }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duration_has_at_most_two_units() {
        let format_ms = |ms| format_duration(Duration::from_millis(ms));
        assert_eq!(format_ms(0), "0ms");
        assert_eq!(format_ms(999), "999ms");
        assert_eq!(format_ms(59_999), "59s");
        assert_eq!(format_ms(185_000), "3m 5s");
        assert_eq!(format_ms(7_260_000), "2h 1m");
        assert_eq!(format_ms(90_000_000), "1d 1h");
    }

    #[test]
    fn command_includes_url_unless_it_has_secret() {
        assert_eq!(
            leasehold(
                &Url::parse("redis://h/1?prefix=x").unwrap(),
                "inspect",
                ["--", "a b"]
            ),
            "leasehold inspect --url 'redis://h/1?prefix=x' -- 'a b'"
        );
        let secret = leasehold(
            &Url::parse("redis://u:pw@h/1").unwrap(),
            "inspect",
            ["--", "a"],
        );
        assert_eq!(
            secret,
            "leasehold inspect -- a    # with the store's URL in LEASEHOLD_URL"
        );
    }

    #[cfg(unix)]
    #[test]
    fn quoted_words_round_trip_through_shell() {
        assert_eq!(
            command_line([
                "redis-cli",
                "-p",
                "6379",
                "+client|setname",
                "~leasehold:*",
                ""
            ]),
            "redis-cli -p 6379 '+client|setname' '~leasehold:*' ''"
        );

        let special_words = [
            "it's",
            "$HOME `x` \"y\" \\",
            "a b",
            "&x;|",
            "\u{1}it's 5 % \\n",
            "\u{9b}31m",
        ];
        assert!(!command_line(special_words).contains(char::is_control));
        let script = format!("printf '%s\\n' {}", command_line(special_words));
        let printed = std::process::Command::new("sh")
            .args(["-c", &script])
            .output()
            .unwrap();
        assert_eq!(
            String::from_utf8_lossy(&printed.stdout),
            special_words.join("\n") + "\n"
        );
    }
}
