//! Hints that correct an invalid command line when the user's intent is clear.

use crate::args::Cli;
use crate::os::shell::{BUILTINS, INTERPRETERS, SHELL_PREFIX, quoted};
use crate::output::stderr::printable;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{CommandFactory, Parser};
use std::ffi::OsString;

/// Options of `flock` and other lock tools, an option of ours, and a hint. The hint is given only
/// if the subcommand has that option of ours.
const FOREIGN_OPTIONS: [(&[&str], &str, &str); 9] = [
    (
        &[
            "--timeout",
            "--lock-timeout",
            "--wait-timeout",
            "--max-wait",
            "-w",
        ],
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
    (
        &["--host", "--redis", "--server", "--store"],
        "url",
        "`--url redis://HOST` names the store",
    ),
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
pub fn usage_hint(argv: &[OsString], error: &clap::Error) -> Option<String> {
    split_members_hint(argv)
        .or_else(|| missing_dashes_hint(argv))
        .or_else(|| foreign_option_hint(argv, error))
        .or_else(|| foreign_command_hint(argv, error))
        .or_else(|| claim_or_force_hint(argv, error))
}

/// Handles `--any red, green`, which the shell splits into two words.
fn split_members_hint(argv: &[OsString]) -> Option<String> {
    let is_split = |words: &[OsString]| {
        words[0] == "--any"
            && words[1].as_encoded_bytes().ends_with(b",")
            && !words[2].as_encoded_bytes().starts_with(b"-")
    };
    let own_words = argv.split(|word| word == "--").next()?;
    own_words
        .windows(3)
        .any(is_split)
        .then(|| "quote a list that has spaces: --any \"red, green\"".to_owned())
}

/// Handles `leasehold run NAME COMMAND` without `--`. The command starts at the first argument
/// before which `--` makes the command line valid.
fn missing_dashes_hint(argv: &[OsString]) -> Option<String> {
    // More than any realistic number of options and lock names.
    const MAX_ARGS: usize = 50;

    let subcommand = argv
        .get(1)?
        .to_str()
        .filter(|subcommand| ["run", "elect"].contains(subcommand))?;
    if argv.iter().any(|arg| arg == "--") {
        return None;
    }

    let is_command = |index: &usize| {
        let before = argv[..*index].iter().cloned();
        let fixed = before.chain([OsString::from("--"), argv[*index].clone()]);
        Cli::try_parse_from(fixed).is_ok()
    };
    let is_option = |index: &usize| argv[*index].as_encoded_bytes().starts_with(b"-");
    // The command comes after at least the binary, the subcommand and one name.
    let index = (3..argv.len().min(MAX_ARGS))
        .filter(|index| !is_option(index))
        .find(is_command)?;

    let first = || printable(&argv[index].to_string_lossy()) + " …";
    let command = shell_command(&argv[index..]).unwrap_or_else(first);
    Some(format!(
        "put `--` before the command: leasehold {subcommand} NAME -- {command}"
    ))
}

fn foreign_option_hint(argv: &[OsString], error: &clap::Error) -> Option<String> {
    let (ErrorKind::UnknownArgument, Some(ContextValue::String(given))) =
        (error.kind(), error.get(ContextKind::InvalidArg))
    else {
        return None;
    };

    let cli = Cli::command();
    let command = cli.find_subcommand(argv.get(1)?)?;
    let has_option = |option: &str| {
        command
            .get_arguments()
            .any(|arg| arg.get_long() == Some(option))
    };

    let hint = FOREIGN_OPTIONS
        .iter()
        .find(|(names, option, _)| names.contains(&given.as_str()) && has_option(option))?
        .2;
    Some(format!("there is no {given}: {hint}"))
}

/// Handles a subcommand of another tool, and a lock name with no `run` before it.
fn foreign_command_hint(argv: &[OsString], error: &clap::Error) -> Option<String> {
    let is_mistyped = error.get(ContextKind::SuggestedSubcommand).is_some();
    if error.kind() != ErrorKind::InvalidSubcommand || is_mistyped {
        return None;
    }

    let given = argv.get(1)?.to_str()?;
    if let Some((_, hint)) = FOREIGN_COMMANDS
        .iter()
        .find(|(names, _)| names.contains(&given))
    {
        return Some(format!("there is no command {given}: {hint}"));
    }

    let has_command = argv.iter().any(|arg| arg == "--");
    has_command.then(|| "put `run` before the name: leasehold run NAME -- COMMAND".to_owned())
}

fn claim_or_force_hint(argv: &[OsString], error: &clap::Error) -> Option<String> {
    let (ErrorKind::MissingRequiredArgument, Some(ContextValue::Strings(missing))) =
        (error.kind(), error.get(ContextKind::InvalidArg))
    else {
        return None;
    };

    let is_release = argv.get(1).is_some_and(|arg| arg == "release");
    let lacks_claim = missing
        .iter()
        .all(|argument| argument.starts_with("--claim"));
    (is_release && lacks_claim).then(|| {
        "add `--claim CLAIM`, as `acquire` printed it, or `--force`, which revokes the lock from its holder"
            .to_owned()
    })
}

/// Returns a hint for a command that failed to start because it needs an interpreter or a shell.
pub fn spawn_hint(argv: &[OsString]) -> Option<String> {
    let first = argv.first()?.to_str()?;

    // Only Windows has `INTERPRETERS`: on Unix, a script names its own.
    match INTERPRETERS
        .iter()
        .find(|(extension, _)| first.to_lowercase().ends_with(extension))
    {
        Some((_, program)) => Some(format!(
            "a script needs its interpreter: -- {program} {}",
            quoted(first)
        )),
        None => Some(format!("to run it in a shell: -- {}", shell_command(argv)?)),
    }
}

/// Wraps `argv` in a shell invocation if it is shell syntax rather than a program with arguments.
fn shell_command(argv: &[OsString]) -> Option<String> {
    let first = argv.first()?.to_str()?;
    let is_shell_line = first.contains(|c: char| c.is_whitespace() || "|&;<>()$`=".contains(c));
    if !is_shell_line && !BUILTINS.contains(&first) {
        return None;
    }

    let rest = argv[1..].iter().map(|arg| quoted(&arg.to_string_lossy()));
    let line: Vec<String> = std::iter::once(first.to_owned()).chain(rest).collect();
    Some(printable(&format!(
        "{SHELL_PREFIX} {}",
        quoted(&line.join(" "))
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn argv(argv: &[&str]) -> Vec<OsString> {
        argv.iter().map(OsString::from).collect()
    }

    #[cfg(unix)]
    #[test]
    fn shell_line_is_distinguished_from_program() {
        let lines: [(&[&str], &str); 3] = [
            (&["echo hi | cat"], "sh -c 'echo hi | cat'"),
            (
                &["LEVEL=1", "./job", "a b"],
                "sh -c 'LEVEL=1 ./job '\\''a b'\\'''",
            ),
            (&["cd", "/srv"], "sh -c 'cd /srv'"),
        ];
        for (line, command) in lines {
            assert_eq!(shell_command(&argv(line)).as_deref(), Some(command));
        }
        let programs: [&[&str]; 3] = [&["./job.sh", "a | b"], &["no-such-program"], &[]];
        for program in programs {
            assert_eq!(shell_command(&argv(program)), None, "{program:?}");
        }
    }

    #[test]
    fn missing_or_foreign_subcommand_gets_hint() {
        let hint = |line: &[&str]| {
            let line = argv(line);
            usage_hint(&line, &Cli::try_parse_from(&line).err()?)
        };
        let run = hint(&["leasehold", "nightly-backup", "--", "./backup.sh"]).unwrap();

        assert!(run.starts_with("put `run` before the name"), "{run}");
        assert!(
            hint(&["leasehold", "unlock", "a"])
                .unwrap()
                .contains("release NAME")
        );
        assert!(
            hint(&["leasehold", "release", "a"])
                .unwrap()
                .contains("`--force`")
        );
        assert_eq!(hint(&["leasehold", "release"]), None);
        assert_eq!(hint(&["leasehold", "isnpect", "a"]), None);
    }

    #[test]
    fn hints_name_only_options_of_the_subcommand() {
        let hint = |line: &[&str]| {
            let line = argv(line);
            foreign_option_hint(&line, &Cli::try_parse_from(&line).err()?)
        };
        let wait = hint(&["leasehold", "run", "a", "--timeout", "5s", "--", "true"]).unwrap();
        assert!(
            wait.starts_with("there is no --timeout: `--wait 10s` limits the wait"),
            "{wait}"
        );
        assert!(
            hint(&["leasehold", "acquire", "a", "-n"])
                .unwrap()
                .contains("`--wait 0s`")
        );

        let elect = hint(&["leasehold", "elect", "a", "--timeout", "5s", "--", "true"]).unwrap();
        assert!(elect.contains("without a limit"), "{elect}");
        assert_eq!(
            hint(&["leasehold", "inspect", "a", "--timeout", "5s"]),
            None
        );
        assert_eq!(
            hint(&["leasehold", "run", "a", "--frobnicate", "--", "true"]),
            None
        );
    }
}
