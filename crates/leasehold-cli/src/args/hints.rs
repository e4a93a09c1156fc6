//! Hints that correct an invalid command line when the user's intent is clear.

use crate::args::Cli;
use crate::os::shell::{BUILTINS, INTERPRETERS, RUN_LINE, quoted};
use crate::output::stderr::printable;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{CommandFactory, Parser};
use std::ffi::OsString;

/// Options of `flock` and other lock tools, the equivalent option here, and the hint.
const FOREIGN_OPTIONS: [(&[&str], &str, &str); 9] = [
    (
        &["--timeout", "--lock-timeout", "--wait-timeout", "--max-wait", "-w"],
        "wait",
        "`--wait 10s` limits the wait for the lock, `--max-runtime 10s` of `run` the time that the command runs",
    ),
    (
        &["--time-limit", "--max-time", "--deadline", "--kill-after"],
        "max-runtime",
        "`--max-runtime 10s` terminates the command after that time",
    ),
    (
        &["--timeout", "--max-wait", "--wait", "-w"],
        // `--address` identifies `elect`: no other subcommand has it.
        "address",
        "`elect` waits for its turn without a limit; `leasehold run NAME --wait 10s` gives up",
    ),
    (
        &["--nonblock", "--nb", "--no-wait", "--nowait", "--try", "-n"],
        "wait",
        "`--wait 0s` tries to acquire the lock once",
    ),
    (
        &["--expire", "--expires", "--expiry", "--lease"],
        "ttl",
        "`--ttl 10s` is how long the store keeps the lock without a renewal",
    ),
    (
        &["--conflict-exit-code", "-E"],
        "busy-exit",
        "`--busy-exit 1` is the exit code if the lock is not granted in time",
    ),
    (
        &["--read", "--reader", "-s"],
        "shared",
        "`--shared` holds the lock together with other readers",
    ),
    (&["--host", "--redis", "--server", "--store"], "url", "`--url redis://HOST` names the store"),
    (
        &["--count", "--limit", "--max", "--slots"],
        "permits",
        "`--permits 1/5` takes one of five permits",
    ),
];

/// Subcommands of other tools, and a hint at the equivalent here.
const FOREIGN_COMMANDS: [(&[&str], &str); 3] = [
    (
        &["exec", "lock", "with"],
        "`leasehold run NAME -- COMMAND` runs a command under a lock, `leasehold acquire NAME` holds one over several commands",
    ),
    (
        &["free", "kill", "unlock"],
        "`leasehold release NAME --claim CLAIM` releases a lock, `leasehold release NAME --force` revokes it from its holder",
    ),
    (
        &["info", "ps", "show", "status"],
        "`leasehold list` shows all locks, `leasehold inspect NAME` shows one",
    ),
];

/// Returns a hint for a command line that clap rejected.
pub fn way_out(words: &[OsString], error: &clap::Error) -> Option<String> {
    without_dashes(words)
        .or_else(|| own_option(words, error))
        .or_else(|| own_command(words, error))
        .or_else(|| claim_or_force(words, error))
}

/// Handles `leasehold run NAME COMMAND` without `--`. The command starts at the first argument
/// before which `--` makes the command line valid.
fn without_dashes(words: &[OsString]) -> Option<String> {
    // More than any realistic number of options and lock names.
    const MOST: usize = 50;
    let verb = words.get(1)?.to_str().filter(|verb| ["run", "elect"].contains(verb))?;
    if words.iter().any(|word| word == "--") {
        return None;
    }
    let is_command = |at: &usize| {
        let before = words[..*at].iter().cloned();
        let mended = before.chain([OsString::from("--"), words[*at].clone()]);
        Cli::try_parse_from(mended).is_ok()
    };
    let is_option = |at: &usize| words[*at].as_encoded_bytes().starts_with(b"-");
    let at = (3..words.len().min(MOST)).filter(|at| !is_option(at)).find(is_command)?;
    let first = || printable(&words[at].to_string_lossy()) + " …";
    let command = by_shell(&words[at..]).unwrap_or_else(first);
    Some(format!("put `--` before the command: leasehold {verb} NAME -- {command}"))
}

fn own_option(words: &[OsString], error: &clap::Error) -> Option<String> {
    let (ErrorKind::UnknownArgument, Some(ContextValue::String(given))) =
        (error.kind(), error.get(ContextKind::InvalidArg))
    else {
        return None;
    };
    let program = Cli::command();
    let command = program.find_subcommand(words.get(1)?)?;
    let has = |option: &str| command.get_arguments().any(|arg| arg.get_long() == Some(option));
    let advice = FOREIGN_OPTIONS
        .iter()
        .find(|(names, option, _)| names.contains(&given.as_str()) && has(option))?
        .2;
    Some(format!("there is no {given}: {advice}"))
}

/// Also suggests a missing `run`.
fn own_command(words: &[OsString], error: &clap::Error) -> Option<String> {
    let is_mistyped = error.get(ContextKind::SuggestedSubcommand).is_some();
    if error.kind() != ErrorKind::InvalidSubcommand || is_mistyped {
        return None;
    }
    let given = words.get(1)?.to_str()?;
    if let Some((_, advice)) = FOREIGN_COMMANDS.iter().find(|(names, _)| names.contains(&given)) {
        return Some(format!("there is no command {given}: {advice}"));
    }
    let has_command = words.iter().any(|word| word == "--");
    has_command.then(|| "put `run` before the name: leasehold run NAME -- COMMAND".to_owned())
}

fn claim_or_force(words: &[OsString], error: &clap::Error) -> Option<String> {
    let (ErrorKind::MissingRequiredArgument, Some(ContextValue::Strings(missing))) =
        (error.kind(), error.get(ContextKind::InvalidArg))
    else {
        return None;
    };
    let is_release = words.get(1).is_some_and(|word| word == "release");
    let lacks_claim = missing.iter().all(|argument| argument.starts_with("--claim"));
    (is_release && lacks_claim).then(|| {
        "add `--claim CLAIM`, as `acquire` printed it, or `--force`, which revokes the lock from its holder"
            .to_owned()
    })
}

/// Returns a hint for a command that failed to start because it needs an interpreter or a shell.
pub fn to_start(words: &[OsString]) -> Option<String> {
    let first = words.first()?.to_str()?;
    match INTERPRETERS.iter().find(|(extension, _)| first.to_lowercase().ends_with(extension)) {
        Some((_, program)) => {
            Some(format!("a script needs its interpreter: -- {program} {}", quoted(first)))
        }
        None => Some(format!("to run it in a shell: -- {}", by_shell(words)?)),
    }
}

/// Wraps `argv` in a shell invocation if it is shell syntax rather than a program with arguments.
fn by_shell(words: &[OsString]) -> Option<String> {
    let first = words.first()?.to_str()?;
    let is_line = first.contains(|c: char| c.is_whitespace() || "|&;<>()$`=".contains(c));
    if !is_line && !BUILTINS.contains(&first) {
        return None;
    }
    let rest = words[1..].iter().map(|word| quoted(&word.to_string_lossy()));
    let line: Vec<String> = std::iter::once(first.to_owned()).chain(rest).collect();
    Some(printable(&format!("{RUN_LINE} {}", quoted(&line.join(" ")))))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(words: &[&str]) -> Vec<OsString> {
        words.iter().map(OsString::from).collect()
    }

    #[cfg(unix)]
    #[test]
    fn a_line_for_a_shell_is_told_from_a_program_with_arguments() {
        let lines: [(&[&str], &str); 3] = [
            (&["echo hi | cat"], "sh -c 'echo hi | cat'"),
            (&["LEVEL=1", "./job", "a b"], "sh -c 'LEVEL=1 ./job '\\''a b'\\'''"),
            (&["cd", "/srv"], "sh -c 'cd /srv'"),
        ];
        for (line, command) in lines {
            assert_eq!(by_shell(&words(line)).as_deref(), Some(command));
        }
        let programs: [&[&str]; 3] = [&["./job.sh", "a | b"], &["no-such-program"], &[]];
        for program in programs {
            assert_eq!(by_shell(&words(program)), None, "{program:?}");
        }
    }

    #[test]
    fn a_command_that_is_missing_or_of_another_program_is_named() {
        let advice = |line: &[&str]| {
            let line = words(line);
            way_out(&line, &Cli::try_parse_from(&line).err()?)
        };
        let run = advice(&["leasehold", "nightly-backup", "--", "./backup.sh"]).unwrap();
        assert!(run.starts_with("put `run` before the name"), "{run}");
        assert!(advice(&["leasehold", "unlock", "a"]).unwrap().contains("release NAME"));
        assert!(advice(&["leasehold", "release", "a"]).unwrap().contains("`--force`"));
        assert_eq!(advice(&["leasehold", "release"]), None);
        assert_eq!(advice(&["leasehold", "isnpect", "a"]), None);
    }

    #[test]
    fn only_options_that_the_command_has_are_advised() {
        let advice = |line: &[&str]| {
            let line = words(line);
            own_option(&line, &Cli::try_parse_from(&line).err()?)
        };
        let wait = advice(&["leasehold", "run", "a", "--timeout", "5s", "--", "true"]).unwrap();
        assert!(wait.starts_with("there is no --timeout: `--wait 10s` limits the wait"), "{wait}");
        assert!(advice(&["leasehold", "acquire", "a", "-n"]).unwrap().contains("`--wait 0s`"));
        let elect = advice(&["leasehold", "elect", "a", "--timeout", "5s", "--", "true"]).unwrap();
        assert!(elect.contains("without a limit"), "{elect}");
        assert_eq!(advice(&["leasehold", "inspect", "a", "--timeout", "5s"]), None);
        assert_eq!(advice(&["leasehold", "run", "a", "--frobnicate", "--", "true"]), None);
    }
}
