//! `cargo xtask mutants`: breaks the Lua scripts in one place at a time, and expects a test to fail.
//!
//! A *mutant* is a script with one deliberate bug. It is *caught* if a test or the simulator fails,
//! and otherwise it has *survived*, which shows a gap in the tests. They read the original script
//! and its replacement from two environment variables, so nothing is rebuilt.

mod lua;

use crate::{cargo, processes};
use serde_json::Value;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};
use std::{fs, io};

const SCRIPTS: &str = "crates/leasehold-wire/src/lua";

const SURVIVED: &str = "SURVIVED";

/// The options of `cargo xtask mutants`.
#[derive(Clone, Debug, clap::Args)]
pub struct MutantOptions {
    /// Mutates only these scripts or lines, such as `claim.lua` or `claim.lua:17`.
    places: Vec<String>,
}

/// A command that fails if it catches a mutant.
struct Detector {
    /// What the report says about a mutant that this command catches.
    verdict: &'static str,
    program: OsString,
    arguments: &'static [&'static str],
    /// A mutant that takes longer has an endless loop.
    timeout: Duration,
}

/// Returns true if every mutant was caught.
///
/// # Errors
/// Fails if the tests cannot be built, or fail without a mutant.
pub fn run(root: &Path, options: &MutantOptions) -> io::Result<bool> {
    let detectors = prepare_detectors(root)?;
    let mut files = fs::read_dir(root.join(SCRIPTS))?.collect::<io::Result<Vec<_>>>()?;
    files.sort_by_key(fs::DirEntry::file_name);

    let started = Instant::now();
    let mut counts = BTreeMap::<&str, usize>::new();
    for file in files {
        let name = file.file_name().to_string_lossy().into_owned();
        let is_in_file = |place: &String| place.split(':').next() == Some(&name);
        if !options.places.is_empty() && !options.places.iter().any(is_in_file) {
            continue;
        }
        let original = fs::read_to_string(file.path())?;

        // The control: replacing a script must not by itself fail a test.
        if judge(
            &detectors[..1],
            &original,
            &format!("{}{original}", lua::PRELUDE),
        )? != SURVIVED
        {
            return Err(io::Error::other(format!(
                "tests fail although {name} is unchanged"
            )));
        }

        for mutant in lua::mutants(&original) {
            let place = format!("{name}:{}", mutant.line_number);
            if !options.places.is_empty()
                && !options
                    .places
                    .iter()
                    .any(|wanted| *wanted == name || *wanted == place)
            {
                continue;
            }

            let verdict = judge(&detectors, &original, &mutant.source)?;
            println!("{verdict}: {place}: {}", mutant.line);
            *counts.entry(verdict).or_default() += 1;
        }
    }

    println!(
        "\n{} mutants in {:.0?}",
        counts.values().sum::<usize>(),
        started.elapsed()
    );
    counts
        .iter()
        .for_each(|(verdict, count)| println!("{count:5} {verdict}"));
    Ok(!counts.is_empty() && !counts.contains_key(SURVIVED))
}

/// Runs the detectors on a mutant until one fails. Returns its verdict, or `SURVIVED`.
fn judge(detectors: &[Detector], original: &str, mutant: &str) -> io::Result<&'static str> {
    let variables = [
        ("LEASEHOLD_LUA_ORIGINAL", original),
        ("LEASEHOLD_LUA_MUTANT", mutant),
    ];

    for detector in detectors {
        match detector.run(&variables)?.status {
            Some(status) if status.success() => {}
            Some(_) => return Ok(detector.verdict),
            None => return Ok("caught by a timeout"),
        }
    }
    Ok(SURVIVED)
}

/// Builds the detectors, and returns them with the quickest first. Each runs once without a mutant,
/// which shows that it passes and determines its timeout.
fn prepare_detectors(root: &Path) -> io::Result<[Detector; 3]> {
    let tests = build(
        root,
        "build --package leasehold-wire --all-features --test integration",
    )?;
    // The script tests run in two parts. Their module `scripts`, which sends random requests to
    // real servers, comes last.
    let timeout = Duration::from_mins(10);
    let mut detectors = [
        Detector {
            verdict: "caught by the script tests",
            program: tests.clone(),
            arguments: &["--test-threads", "8", "--skip", "scripts::"],
            timeout,
        },
        Detector {
            verdict: "caught by the simulator",
            program: build(root, "build --profile sim --package leasehold-sim")?,
            arguments: &["--seeds", "400", "--redis", "--fail-fast"],
            timeout,
        },
        Detector {
            verdict: "caught by the script tests",
            program: tests,
            arguments: &["--test-threads", "8", "scripts::"],
            timeout,
        },
    ];

    for detector in &mut detectors {
        let started = Instant::now();
        let outcome = detector.run(&[])?;
        if !outcome.success() {
            return Err(io::Error::other(format!(
                "tests fail without a mutant:{}",
                outcome.tail()
            )));
        }
        detector.timeout = started.elapsed() * 5 + Duration::from_secs(20);
    }
    Ok(detectors)
}

/// Runs Cargo, and returns the path of the binary that it has built.
fn build(root: &Path, arguments: &str) -> io::Result<OsString> {
    let mut command = Command::new(cargo());
    command
        .args(arguments.split(' '))
        .args(["--message-format", "json-render-diagnostics"]);
    processes::clear_package_env(&mut command);
    let output = command
        .current_dir(root)
        .stderr(Stdio::inherit())
        .output()?;

    let messages = serde_json::Deserializer::from_slice(&output.stdout).into_iter::<Value>();
    let binaries =
        messages.filter_map(|message| Some(message.ok()?["executable"].as_str()?.into()));
    binaries
        .last()
        .ok_or_else(|| io::Error::other(format!("`cargo {arguments}` has failed")))
}

impl Detector {
    fn run(&self, variables: &[(&str, &str)]) -> io::Result<processes::Outcome> {
        let dir = tempfile::tempdir()?;
        let mut command = Command::new(&self.program);
        command
            .args(self.arguments)
            .envs(variables.iter().copied())
            .env("TMPDIR", dir.path());

        // With a fixed seed, the script tests give each mutant the same requests.
        command.env("LEASEHOLD_SEED", "1");
        Ok(processes::run(&mut command, self.timeout, dir.path())?.0)
    }
}
