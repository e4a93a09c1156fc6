//! Detects lock names on a command line that are probably mistyped options, or badly pasted.
//!
//! Any text is a valid name, so most of these are warnings. A command that takes a lock fails for
//! the two mistakes that nobody sees: a typographic dash, and a zero-width space.
//!
//! Any word that is not an option or its value is a name, so `--min-hold 1h 30m` makes `run` take a
//! lock `30m`. Each `with_`, `without_` and `as_` method recognizes one such mistake, and returns
//! what the user probably meant.

use super::times::parse_duration;
use super::{Cli, Command};
use crate::output::invisible;
use crate::output::stderr::printable;
use clap::{Arg, CommandFactory};
use std::ffi::OsString;
use std::slice;

/// What word processors and wikis make of `-` and `--`.
const DASHES: [char; 7] = ['‐', '‑', '‒', '–', '—', '―', '−'];

/// What they make of quotes. A shell passes these on, and splits the words between them.
const QUOTES: [char; 8] = ['“', '”', '„', '‘', '’', '‚', '«', '»'];

/// Returns a warning with the likely intent for each suspicious name. `command` is `argv`, parsed.
///
/// # Errors
/// The message for a name that is certainly a mistake.
pub fn check_names(command: &Command, argv: &[OsString]) -> Result<Vec<String>, String> {
    let names = names_to_check(command);
    // A single ASCII name has none of these mistakes, so the usual command line does not pay for
    // building clap's table of options again.
    if names.len() < 2 && names.iter().all(|name| name.is_ascii()) {
        return Ok(Vec::new());
    }

    let cli = Cli::command();
    let Some(subcommand) = argv.get(1).and_then(|name| cli.find_subcommand(name)) else {
        return Ok(Vec::new());
    };
    let words = argv[2..]
        .iter()
        .map(|word| word.to_string_lossy().into_owned());
    let line = CommandLine {
        options: subcommand
            .get_arguments()
            .filter(|arg| !arg.is_positional())
            .collect(),
        words: words.take_while(|word| word != "--").collect(),
    };

    let positions = line.name_positions();
    // The other commands must still reach a lock that a program has taken under such a name.
    if matches!(
        command,
        Command::Run(_) | Command::Elect(_) | Command::Acquire(_)
    ) {
        for &at in &positions {
            if let Some(intent) = line
                .with_plain_dashes(at)
                .or_else(|| line.without_zero_width(at))
            {
                let name = &line.words[at];
                return Err(printable(&format!(
                    "{name} would be taken as a lock name; did you mean {intent}?"
                )));
            }
        }
    }

    let warning = |&at: &usize| {
        let intent = line.likely_intent(at, &positions)?;
        let name = &line.words[at];
        Some(printable(&format!(
            "{name} is taken as a lock name; did you mean {intent}?"
        )))
    };
    Ok(positions.iter().filter_map(warning).collect())
}

/// Returns a warning for a suspicious member of a pool.
pub fn member_warning(command: &Command) -> Option<String> {
    match command {
        Command::Run(args) => args.pool.warning(),
        Command::Acquire(args) => args.pool.warning(),
        _ => None,
    }
}

fn names_to_check(command: &Command) -> &[String] {
    match command {
        Command::Run(args) => &args.names,
        Command::Elect(args) => slice::from_ref(&args.name),
        Command::Acquire(args) => slice::from_ref(&args.name),
        Command::Renew(args) => slice::from_ref(&args.name),
        Command::Release(args) => slice::from_ref(&args.name),
        Command::Inspect(args) => slice::from_ref(&args.name),
        Command::Watch(args) => slice::from_ref(&args.name),
        Command::Resize(args) => slice::from_ref(&args.name),
        _ => &[],
    }
}

/// The words between the subcommand and `--`, and the options of that subcommand.
struct CommandLine<'a> {
    options: Vec<&'a Arg>,
    words: Vec<String>,
}

impl CommandLine<'_> {
    /// Returns the positions of the words that are neither options nor their values.
    fn name_positions(&self) -> Vec<usize> {
        let is_value = |at: usize| {
            let previous = at
                .checked_sub(1)
                .and_then(|at| self.option(&self.words[at]));
            previous.is_some_and(takes_value)
        };
        let is_name = |&at: &usize| !self.words[at].starts_with('-') && !is_value(at);
        (0..self.words.len()).filter(is_name).collect()
    }

    fn likely_intent(&self, at: usize, names: &[usize]) -> Option<String> {
        let typographic = self
            .with_plain_dashes(at)
            .or_else(|| self.with_plain_quotes(at))
            .or_else(|| self.without_invisible(at));
        // A command needs a name, so if it has only one, that is not a misplaced part of an option.
        if typographic.is_some() || names.len() < 2 {
            return typographic;
        }

        self.as_rest_of_time(at, names)
            .or_else(|| self.as_value_of_flag(at))
            .or_else(|| self.as_option_without_dashes(at, names))
    }

    /// Handles `–wait`.
    fn with_plain_dashes(&self, at: usize) -> Option<String> {
        let rest = self.words[at].strip_prefix(DASHES)?;
        let rest = rest.trim_start_matches(|c| c == '-' || DASHES.contains(&c));
        let dashes = if rest.chars().count() == 1 { "-" } else { "--" };
        let intent = format!("{dashes}{rest}");

        self.option(intent.split('=').next()?)?;
        Some(format!("{intent}, with plain hyphens"))
    }

    /// Handles `“report”`, and the last word of `--label “nightly report”`.
    fn with_plain_quotes(&self, at: usize) -> Option<String> {
        if !self.words[at].ends_with(QUOTES) {
            return None;
        }

        fn value(word: &str) -> &str {
            let assigned = if word.starts_with("--") {
                word.split_once('=')
            } else {
                None
            };
            assigned.map_or(word, |(_, value)| value)
        }

        let start = self.words[..=at]
            .iter()
            .rposition(|word| value(word).starts_with(QUOTES))?;
        let quoted = self.words[start..=at].join(" ");
        Some(format!(
            "\"{}\", in straight quotes",
            value(&quoted).trim_matches(QUOTES)
        ))
    }

    /// Handles a name with a character that takes no room at all, unlike a no-break space.
    fn without_zero_width(&self, at: usize) -> Option<String> {
        let (stray, _) = invisible::find_stray(&self.words[at])?;
        let has_no_width = matches!(stray, '\u{200b}' | '\u{2060}' | '\u{feff}');
        self.without_invisible(at).filter(|_| has_no_width)
    }

    /// Handles a name with any invisible character.
    fn without_invisible(&self, at: usize) -> Option<String> {
        let (stray, visible) = invisible::find_stray(&self.words[at])?;
        Some(format!(
            "\"{visible}\", without the invisible character U+{:04X}",
            u32::from(stray)
        ))
    }

    /// Handles `--min-hold 1h 30m`.
    fn as_rest_of_time(&self, at: usize, names: &[usize]) -> Option<String> {
        let previous = &self.words[at.checked_sub(1)?];
        let (option, value) = match previous.split_once('=') {
            Some(assignment) => assignment,
            None => (&*self.words[at.checked_sub(2)?], &**previous),
        };
        self.option(option).filter(|option| takes_time(option))?;

        // If every name is a time, as in `--ttl 1m 5m 1h`, the locks may really be named so.
        if names
            .iter()
            .all(|&name| parse_duration(&self.words[name]).is_ok())
        {
            return None;
        }

        let adjacent = (at..)
            .take_while(|next| names.contains(next))
            .take(names.len() - 1);
        let times = adjacent.map(|end| format!("{value} {}", self.words[at..=end].join(" ")));
        // Take the longest that parses. A time has few parts, and a run may have thousands of
        // names, so only eight are tried.
        let time = times
            .take(8)
            .filter(|time| parse_duration(time).is_ok())
            .last()?;

        Some(format!("{option} \"{time}\""))
    }

    /// Handles `--shared true`.
    fn as_value_of_flag(&self, at: usize) -> Option<String> {
        let flag = &self.words[at.checked_sub(1)?];
        self.option(flag)?;

        match &*self.words[at].to_ascii_lowercase() {
            "true" => Some(format!("{flag} alone, which takes no value")),
            "false" => Some(format!("to omit {flag}, which takes no value")),
            _ => None,
        }
    }

    /// Handles `wait 0s` and `wait=0s`.
    fn as_option_without_dashes(&self, at: usize, names: &[usize]) -> Option<String> {
        let word = &self.words[at];
        let (name, value) = match word.split_once('=') {
            Some(assignment) => assignment,
            None if names.len() > 2 => (&**word, &**self.words.get(at + 1)?),
            None => return None,
        };

        self.option(&format!("--{name}"))
            .filter(|option| takes_time(option))?;
        parse_duration(value).ok()?;
        Some(format!("--{name} {value}"))
    }

    /// Returns the option that is written `--long` or `-s`.
    fn option(&self, word: &str) -> Option<&Arg> {
        let name = word.strip_prefix('-')?;
        let is_match = |option: &&Arg| match name.strip_prefix('-') {
            Some(long) => option.get_long() == Some(long),
            None => option
                .get_short()
                .is_some_and(|short| name.chars().eq([short])),
        };
        self.options.iter().copied().find(is_match)
    }
}

fn takes_value(option: &Arg) -> bool {
    option.get_action().takes_values()
}

fn takes_time(option: &Arg) -> bool {
    option
        .get_value_names()
        .is_some_and(|names| names.iter().any(|name| name == "TIME"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    fn warnings(line: &str) -> Vec<String> {
        check(line).unwrap()
    }

    fn check(line: &str) -> Result<Vec<String>, String> {
        let argv: Vec<OsString> = format!("leasehold {line}")
            .split(' ')
            .map(Into::into)
            .collect();
        let cli = Cli::try_parse_from(&argv).unwrap_or_else(|error| panic!("{line}: {error}"));
        check_names(&cli.command, &argv)
    }

    #[test]
    fn mistyped_option_is_shown_with_its_likely_intent() {
        for (line, name, intent) in [
            (
                "run report --min-hold 1h 30m -- true",
                "30m",
                "--min-hold \"1h 30m\"",
            ),
            (
                "run --ttl=1h 30m 5s report -- true",
                "30m",
                "--ttl \"1h 30m 5s\"",
            ),
            (
                "run report --wait 1h 30 min -- true",
                "30",
                "--wait \"1h 30 min\"",
            ),
            ("inspect –q", "–q", "-q, with plain hyphens"),
            (
                "run “report” -- true",
                "“report”",
                "\"report\", in straight quotes",
            ),
            (
                "acquire ‘report’",
                "‘report’",
                "\"report\", in straight quotes",
            ),
            (
                "run a --label “my job” -- true",
                "job”",
                "\"my job\", in straight quotes",
            ),
            (
                "run a --label=„my job“ -- true",
                "job“",
                "\"my job\", in straight quotes",
            ),
            (
                "run a --shared true -- true",
                "true",
                "--shared alone, which takes no value",
            ),
            (
                "run a --shared false -- true",
                "false",
                "to omit --shared, which takes no value",
            ),
            ("run a wait 0s -- true", "wait", "--wait 0s"),
            ("run a ttl=5m -- true", "ttl=5m", "--ttl 5m"),
        ] {
            let expected = format!("{name} is taken as a lock name; did you mean {intent}?");

            assert_eq!(warnings(line), [expected], "{line}");
        }
    }

    #[test]
    fn mistake_that_nobody_sees_is_an_error() {
        for (line, intent) in [
            ("run import –wait 0s -- true", "--wait, with plain hyphens"),
            ("run a —-ttl=5m -- true", "--ttl=5m, with plain hyphens"),
            ("run import –q -- true", "-q, with plain hyphens"),
            ("elect a\u{200b} -q -- true", "character U+200B"),
            ("acquire \u{feff}a", "character U+FEFF"),
        ] {
            let message = check(line).unwrap_err();

            assert!(message.ends_with(&format!("{intent}?")), "{message}");
        }
        assert_eq!(warnings("release a\u{200b} --force").len(), 1);
    }

    #[test]
    fn ordinary_names_cause_no_warning() {
        for line in [
            "run account:3 account:7 --ttl 1h -- sleep 30m",
            "run --ttl 1h account:3 account:7 -- true",
            "run --ttl 1h 30m -- true",
            "run --ttl 1m 5m 1h -- true",
            "run candles 5m 1h --ttl 1m -- true",
            "run --ttl 1h 30 31 -- true",
            "run a --label 1h 30m -- true",
            "run a --label “job” b -- echo “x” –wait",
            "run wait ttl label=a -- true",
            "run --shared true -- true",
            "run l’été users’ 2024–2025 –draft größe -- true",
            "run ภาษา\u{200b}ไทย -- true",
            "resize größe 5",
        ] {
            assert_eq!(warnings(line), Vec::<String>::new(), "{line}");
        }
    }
}
