//! Checks the documentation: the tests that it names, and its shell commands.
//!
//! In a `console` or `sh` block, each line that starts with `$ ` is run. The command must succeed,
//! leave no process behind, and print the lines that follow it in the block. An HTML comment before
//! the block can exempt it, or give it Redis servers.

use crate::processes;
use crate::tree::{self, TextFile};
use leasehold_testkit::redis::RedisServer;
use std::collections::BTreeSet;
use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

const COMMAND_TIMEOUT: Duration = Duration::from_mins(4);

/// The timeout for the commands of a block that compiles.
const BUILD_TIMEOUT: Duration = Duration::from_hours(1);

/// Marks the next block as one whose commands are not run.
const NO_RUN: &str = "<!-- no-run -->";

/// Gives the next block a private Redis server in `LEASEHOLD_URL`.
const WITH_REDIS: &str = "<!-- redis -->";

/// Gives the next block a private Redlock store of three servers in `LEASEHOLD_URL`.
const WITH_REDLOCK: &str = "<!-- redlock -->";

/// The result of one check. `failure` is `None` if it passed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Check {
    pub name: String,
    pub failure: Option<String>,
}

impl Check {
    /// Returns a check that shows the end of the command's output, unless it has `passed`.
    pub fn of_command(name: &str, outcome: &processes::Outcome, passed: bool) -> Check {
        Check {
            name: name.into(),
            failure: (!passed).then(|| format!("failed{}", outcome.tail())),
        }
    }
}

/// Checks the documents, and prints the failures. Returns true if there are none.
///
/// # Errors
/// Fails on an I/O error, or if the CLI does not build.
pub fn run(root: &Path) -> io::Result<bool> {
    let tmp_dir = tempfile::Builder::new()
        .prefix("leasehold-docs-")
        .tempdir()?;
    processes::must_run(
        Command::new(processes::cargo())
            .arg("build")
            .current_dir(root),
    )?;
    let mut checks = Vec::new();
    for blocks in [Blocks::WithoutCargo, Blocks::WithCargo] {
        checks.extend(check(root, tmp_dir.path(), blocks, true)?.checks);
    }
    let failed: Vec<&Check> = checks
        .iter()
        .filter(|check| check.failure.is_some())
        .collect();
    for check in &failed {
        println!(
            "{}: {}",
            check.name,
            check.failure.as_deref().unwrap_or_default()
        );
    }
    println!("docs: {} checks, {} failed", checks.len(), failed.len());
    Ok(failed.is_empty())
}

/// The blocks of commands to run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Blocks {
    /// The quick ones. The names of tests are checked with them.
    WithoutCargo,
    WithCargo,
}

/// What [`check`] has found.
#[derive(Debug, Default)]
pub struct Results {
    pub checks: Vec<Check>,
    /// The number of commands that could not run without Redis.
    pub skipped: u64,
}

/// Runs the `selected` blocks of all documents.
///
/// # Errors
/// Fails on an I/O error.
pub fn check(
    root: &Path,
    tmp_dir: &Path,
    selected: Blocks,
    has_redis: bool,
) -> io::Result<Results> {
    let files = tree::text_files(root)?;
    let mut results = run_commands(root, &files, tmp_dir, selected, has_redis)?;
    if selected == Blocks::WithoutCargo {
        results.checks.extend(check_references(&files));
    }
    Ok(results)
}

/// Runs the `selected` blocks of the documents among `files`, with the CLI that `root` has built.
///
/// # Errors
/// Fails on an I/O error.
pub fn run_commands(
    root: &Path,
    files: &[TextFile],
    tmp_dir: &Path,
    selected: Blocks,
    has_redis: bool,
) -> io::Result<Results> {
    let with_cargo = selected == Blocks::WithCargo;
    let mut results = Results::default();

    for file in files.iter().filter(|file| file.ends_with(".md")) {
        for block in blocks(&file.text)
            .iter()
            .filter(|block| block.uses_cargo() == with_cargo)
        {
            if block.redis_count > 0 && !has_redis {
                results.skipped += block.commands.len() as u64;
                continue;
            }
            results
                .checks
                .extend(run_block(root, tmp_dir, &file.path, block)?);
        }
    }
    Ok(results)
}

fn check_references(files: &[TextFile]) -> Vec<Check> {
    let mut checks: Vec<Check> = check_dependencies(files).into_iter().collect();
    for file in files.iter().filter(|file| file.ends_with(".md")) {
        let named = named_tests(&file.text);
        if !named.is_empty() {
            let missing: Vec<String> = named
                .into_iter()
                .filter(|(stem, test)| !has_test(files, stem, test))
                .map(|(s, t)| format!("{s}::{t}"))
                .collect();
            let failure =
                (!missing.is_empty()).then(|| format!("no such test: {}", missing.join(", ")));
            checks.push(Check {
                name: format!("tests named in {}", file.path),
                failure,
            });
        }
    }
    checks
}

/// Checks that `DESIGN.md` mentions every external dependency of the workspace.
fn check_dependencies(files: &[TextFile]) -> Option<Check> {
    let text = |path: &str| {
        files
            .iter()
            .find(|file| file.path == path)
            .map(|file| file.text.as_str())
    };
    let manifest = text("Cargo.toml")?;
    let design = text("DESIGN.md")?;
    let lines = manifest
        .lines()
        .skip_while(|line| *line != "[workspace.dependencies]")
        .skip(1);
    let lines = lines
        .take_while(|line| !line.starts_with('['))
        .filter(|line| line.contains(" = "));
    let names = lines
        .filter_map(|line| line.split(['.', ' ']).next())
        .filter(|name| !name.starts_with(['#', '"']));
    let is_ours = |name: &&str| name.starts_with("leasehold");
    let missing: Vec<&str> = names
        .filter(|name| !is_ours(name) && !design.contains(&format!("`{name}`")))
        .collect();
    let failure = (!missing.is_empty()).then(|| format!("not explained: {}", missing.join(", ")));
    Some(Check {
        name: "dependencies in DESIGN.md".into(),
        failure,
    })
}

/// Returns the tests that a document names in inline code, as `file::test`.
fn named_tests(text: &str) -> BTreeSet<(String, String)> {
    let is_name = |name: &str| {
        !name.is_empty()
            && name
                .chars()
                .all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_')
    };
    let spans = text
        .lines()
        .filter(|line| !line.starts_with("```"))
        .flat_map(|line| line.split('`').skip(1).step_by(2));
    let pairs = spans.filter_map(|span| span.split_once("::"));
    // A test name has at least three words, unlike a path such as `std::time`.
    let named = pairs
        .filter(|(stem, test)| is_name(stem) && is_name(test) && test.matches('_').count() >= 2);
    named
        .map(|(stem, test)| (stem.to_string(), test.to_string()))
        .collect()
}

/// Returns true if the module `stem` contains the word `test`, since a macro may define the test.
fn has_test(files: &[TextFile], stem: &str, test: &str) -> bool {
    let in_module =
        |path: &str| path.ends_with(&format!("/{stem}.rs")) || path.contains(&format!("/{stem}/"));
    let mentions = |text: &str| {
        text.split(|c: char| !c.is_alphanumeric() && c != '_')
            .any(|word| word == test)
    };
    files
        .iter()
        .any(|file| file.ends_with(".rs") && in_module(&file.path) && mentions(&file.text))
}

/// A Markdown code block whose commands start with `$ `.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Block {
    /// The 1-based number of its first line.
    line: usize,
    /// How many Redis servers its commands need.
    redis_count: usize,
    /// Each command with its expected output lines.
    commands: Vec<(String, Vec<String>)>,
}

impl Block {
    fn uses_cargo(&self) -> bool {
        self.commands
            .iter()
            .any(|(command, _)| command.starts_with("cargo "))
    }
}

/// Returns the blocks whose commands must be run.
fn blocks(text: &str) -> Vec<Block> {
    let mut found = Vec::new();
    let mut current: Option<Block> = None;
    // The last line that was not empty, which may be a marker such as `NO_RUN`.
    let mut previous = "";
    for (i, line) in text.lines().enumerate() {
        match &mut current {
            None if ["```console", "```sh"].contains(&line.trim()) && previous != NO_RUN => {
                let redis_count = match previous {
                    WITH_REDIS => 1,
                    WITH_REDLOCK => 3,
                    _ => 0,
                };
                current = Some(Block {
                    line: i + 2,
                    redis_count,
                    commands: Vec::new(),
                });
            }
            None => {}
            Some(_) if line.trim() == "```" => found.extend(current.take()),
            Some(block) => match line.strip_prefix("$ ") {
                Some(command) => block.commands.push((command.to_string(), Vec::new())),
                None => block
                    .commands
                    .iter_mut()
                    .next_back()
                    .into_iter()
                    .for_each(|(_, output)| output.push(line.to_string())),
            },
        }
        if !line.trim().is_empty() {
            previous = line.trim();
        }
    }
    found.retain(|block| !block.commands.is_empty());
    found
}

/// Runs a block's commands in the environment of a new user: with a temporary home directory, and
/// without the variables that would select the developer's own store or locks.
fn run_block(root: &Path, tmp_dir: &Path, document: &str, block: &Block) -> io::Result<Vec<Check>> {
    let home = tmp_dir.join("home");
    std::fs::create_dir_all(&home)?;
    let servers = (0..block.redis_count)
        .map(|_| RedisServer::start())
        .collect::<Vec<_>>();
    let mut checks = Vec::new();
    let mut line_number = block.line;
    for (line, output) in &block.commands {
        let mut command = Command::new("bash");
        // A document shows both output streams, so the command runs in a group that merges them.
        command
            .args(["-c", &format!("{{ {line}\n}} 2>&1")])
            .current_dir(root);
        for (name, value) in toolchain_homes() {
            command.env(name, value);
        }
        for name in [
            "LEASEHOLD_URL",
            "LEASEHOLD_HELD",
            "LEASEHOLD_AGENT",
            "KUBERNETES_SERVICE_HOST",
            "XDG_STATE_HOME",
            "XDG_RUNTIME_DIR",
            "XDG_CONFIG_HOME",
        ] {
            command.env_remove(name);
        }
        command
            .env("HOME", &home)
            .env("TMPDIR", tmp_dir)
            .env("PATH", path_with_cli(root)?);
        processes::isolate_build_output(&mut command, &tree::target(root));
        match &servers[..] {
            [] => {}
            [server] => drop(command.env("LEASEHOLD_URL", server.plain_url())),
            servers => {
                let hosts: Vec<String> = servers
                    .iter()
                    .map(|server| format!("127.0.0.1:{}", server.port()))
                    .collect();
                command.env("LEASEHOLD_URL", format!("redlock://{}", hosts.join(",")));
                for (server, number) in servers.iter().zip(1..) {
                    command.env(format!("SERVER_{number}"), server.plain_url());
                }
            }
        }
        let timeout = if block.uses_cargo() {
            BUILD_TIMEOUT
        } else {
            COMMAND_TIMEOUT
        };
        let (outcome, leaked) = processes::run(&mut command, timeout, tmp_dir)?;
        let missing_line = output.iter().find(|expected| {
            !outcome
                .stdout
                .iter()
                .any(|line| line_matches(line, expected))
        });
        let failure = if !outcome.success() {
            Some(format!(
                "failed with {}",
                outcome
                    .status
                    .map_or("a timeout".into(), |status| status.to_string())
            ))
        } else if let Some(process) = leaked.first() {
            Some(format!(
                "left process {} running: {}",
                process.pid, process.command
            ))
        } else {
            missing_line.map(|line| format!("did not print {line:?}"))
        };
        let failure = failure.map(|failure| failure + &outcome.tail());
        checks.push(Check {
            name: format!("{document}:{line_number}: `{line}`"),
            failure,
        });
        line_number += 1 + output.len();
    }
    Ok(checks)
}

/// Returns true if `line` matches `expected`, in which `…` is a wildcard.
fn line_matches(line: &str, expected: &str) -> bool {
    let Some((start, end)) = expected.split_once('…') else {
        return line == expected;
    };
    line.strip_prefix(start)
        .is_some_and(|rest| rest.ends_with(end))
}

fn path_with_cli(root: &Path) -> io::Result<OsString> {
    let inherited = std::env::var_os("PATH").unwrap_or_default();
    let dirs =
        std::iter::once(tree::target(root).join("debug")).chain(std::env::split_paths(&inherited));
    std::env::join_paths(dirs).map_err(io::Error::other)
}

/// Returns Cargo's and rustup's directories, which must not follow the commands' different `HOME`.
pub fn toolchain_homes() -> Vec<(&'static str, PathBuf)> {
    let home = std::env::var_os("HOME")
        .map(PathBuf::from)
        .unwrap_or_default();
    let resolve = |name, folder| {
        (
            name,
            std::env::var_os(name).map_or_else(|| home.join(folder), PathBuf::from),
        )
    };
    vec![
        resolve("CARGO_HOME", ".cargo"),
        resolve("RUSTUP_HOME", ".rustup"),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dependencies_are_explained() {
        let root = tree::root();
        let checks = check_references(&tree::text_files(&root).unwrap());

        let is_failed =
            |check: &&Check| !check.name.starts_with("tests named") && check.failure.is_some();
        let failed: Vec<&Check> = checks.iter().filter(is_failed).collect();
        assert!(failed.is_empty(), "{failed:#?}");
    }

    #[test]
    fn chinese_readme_has_the_code_of_the_readme() {
        let code_of = |file: &str| -> Vec<String> {
            let text = std::fs::read_to_string(tree::root().join(file)).unwrap();
            let blocks = text.split("```").skip(1).step_by(2);
            let commands = text
                .split('`')
                .filter(|code| code.starts_with("leasehold run "));
            blocks.chain(commands).map(str::to_owned).collect()
        };

        let original = code_of("README.md");

        assert!(!original.is_empty());
        assert_eq!(code_of("README.zh-CN.md"), original);
    }

    #[test]
    fn missing_test_is_reported() {
        let tests = TextFile::new("crates/a/tests/faults.rs", "fn a_crash_frees_the_lock() {}");
        let page = TextFile::new(
            "docs/x.md",
            "`faults::a_crash_frees_the_lock` `faults::a_crash_frees_it` `std::time`\n",
        );

        let checks = check_references(&[tests, page]);
        assert_eq!(
            checks[0].failure.as_deref(),
            Some("no such test: faults::a_crash_frees_it")
        );
    }

    #[test]
    fn unexplained_dependency_is_reported() {
        let manifest = "[workspace.dependencies]\nleasehold = { path = \"x\" }\nserde = \"1\"\nclap.version = \"4\"\n\n[profile.dev]\ndebug = 1\n";
        let check = |design: &str| {
            check_dependencies(&[
                TextFile::new("Cargo.toml", manifest),
                TextFile::new("DESIGN.md", design),
            ])
            .unwrap()
        };

        assert_eq!(
            check("| `serde` | for |\n").failure.as_deref(),
            Some("not explained: clap")
        );
        assert_eq!(check("`serde`, `clap`").failure, None);
    }

    #[test]
    fn blocks_are_parsed_and_no_run_blocks_are_skipped() {
        let text = "```console\n$ echo a\na\n$ true\n```\n<!-- no-run -->\n\n```sh\n$ false\n```\n```rust\n$ x\n```\n";

        let expected = vec![
            ("echo a".to_string(), vec!["a".to_string()]),
            ("true".to_string(), Vec::new()),
        ];
        assert_eq!(
            blocks(text),
            [Block {
                line: 2,
                redis_count: 0,
                commands: expected
            }]
        );
    }

    #[test]
    #[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
    fn only_marked_block_gets_redis_server() {
        let dir = tempfile::tempdir().unwrap();
        let text = "<!-- redis -->\n```sh\n$ redis-cli -u $LEASEHOLD_URL ping\nPONG\n```\n```sh\n$ test -z \"$LEASEHOLD_URL\"\n```\n";

        for block in blocks(text) {
            assert_eq!(
                run_block(dir.path(), dir.path(), "x.md", &block)
                    .unwrap()
                    .remove(0)
                    .failure,
                None
            );
        }
    }

    #[test]
    fn failed_command_or_wrong_output_is_reported() {
        let dir = tempfile::tempdir().unwrap();
        let run = |text: &str| {
            run_block(dir.path(), dir.path(), "x.md", &blocks(text)[0])
                .unwrap()
                .remove(0)
                .failure
        };

        assert_eq!(run("```sh\n$ echo a; echo b >&2\na\nb\n…\n```\n"), None);
        assert_eq!(run("```sh\n$ echo one two three\none … three\n```\n"), None);
        assert_eq!(
            run("```sh\n$ echo one two three\none … four\n```\n").as_deref(),
            Some("did not print \"one … four\"\n    one two three")
        );
        assert_eq!(
            run("```sh\n$ echo a\nb\n```\n").as_deref(),
            Some("did not print \"b\"\n    a")
        );
        assert_eq!(
            run("```sh\n$ exit 3\n```\n").as_deref(),
            Some("failed with exit status: 3")
        );
        assert_eq!(
            run("```sh\n$ test \"$HOME\" = \"$TMPDIR/home\"\n```\n"),
            None
        );
    }
}
