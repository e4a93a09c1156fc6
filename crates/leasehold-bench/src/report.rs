//! The benchmark page that a full run writes: all results, the test system, and the contenders.

use crate::contenders::Kind;
use crate::groups::{Figure, Measured};
use crate::server::Server;
use crate::stats::spread;
use crate::suite::Results;
use crate::{Fault, Options, plots, summary, table, thresholds};
use std::fs;
use std::path::Path;
use std::process::Command;

/// Writes `benchmarks.md` and its plots into `folder`.
pub fn write(
    results: &Results,
    server: &mut Server,
    options: &Options,
    folder: &Path,
) -> Result<(), Fault> {
    let pictures = plots::draw(results, &folder.join("benchmarks"))?;
    let mut text = String::from(HEAD) + &summary::render(results) + METHOD;
    text += &machine(server, options)?;
    text += "\n## Contenders\n\n";
    text += &contenders();
    text += &client_cost(results);
    for (heading, figure) in FIGURES {
        let groups: Vec<&Measured> =
            results.groups.iter().filter(|measured| measured.group.figure == figure).collect();
        if !groups.is_empty() {
            text += &format!("\n## {heading}\n");
            groups.iter().for_each(|measured| text += &group(measured));
        }
    }
    for (file, what) in pictures {
        text += &format!("\n![{what}](benchmarks/{file})\n");
    }
    text += "\n## Other measurements\n";
    for section in &results.sections {
        text += &format!(
            "\n### {}\n\n{}\n\n{}",
            section.name,
            section.about,
            table::render(&section.rows)
        );
    }
    text += "\n## Project targets\n\nThese are the project's own goals, judged by the medians of this run.\n\n";
    text += &thresholds::render(&results.checks());
    fs::write(folder.join("benchmarks.md"), text)?;
    Ok(())
}

const FIGURES: [(&str, Figure); 3] = [
    ("Uncontended: each task its own lock", Figure::Cycles),
    ("Contended: all tasks one lock", Figure::HandOffs),
    ("From a release to the next grant", Figure::Gap),
];

const HEAD: &str = "# Benchmarks

<!-- Written by `cargo xtask bench`; a change by hand is lost at the next run. -->

";

const METHOD: &str = "
Under contention, Leasehold notifies waiters instead of polling, and hands a lock between the tasks of one process in memory. Without contention, it pays for
a fencing token, a renewed lease and a queue, which most of these peers lack.

## Method

All figures on this page come from one run on dedicated servers on loopback, with Redis persistence off:

<!-- no-run -->

```console
$ cargo xtask bench
```

The contenders alternate (A B C A B C … A), each in fresh client processes. In the tables below, a ratio compares a contender with the first contender's runs
just before and after it, and is shown as the median of all repetitions with its range. The Redis ratios above divide the two medians instead. Absolute figures
hold for this machine only. The benchmark exits with code 1 if two holds of a lock overlap, or if fencing tokens do not increase.

- **same** runs clients and server on processor 0, which shows the cost of the code path. **cross** runs the server on processor 1, so each hop pays for a
  wake-up, as on a local network.
- *wait* is the time from request to grant. *starved* is the longest time that one task went without the lock. *Jain* is Jain's fairness index: 1 if all tasks
  got the lock equally often, 1/n if one task always got it.
- *client CPU* and *server CPU* are seconds of CPU time per 10 000 cycles.
- *requests/cycle* counts transactions, top-level script calls and plain commands, but not the registry writes for `list`. *server reads/cycle* is lower where
  requests were pipelined.
- A *hand-off* is a grant to another task than the previous holder. Tasks release at once, unless stated otherwise.
";

fn machine(server: &mut Server, options: &Options) -> Result<String, Fault> {
    let said = |program: &str, arguments: &[&str]| -> Result<String, Fault> {
        let output = Command::new(program).args(arguments).output()?;
        Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
    };
    let cpus = fs::read_to_string("/proc/cpuinfo")?;
    let model = cpus
        .lines()
        .find_map(|line| line.strip_prefix("model name"))
        .unwrap_or("unknown")
        .trim_start_matches(['\t', ' ', ':']);
    let count = cpus.lines().filter(|line| line.starts_with("processor")).count();
    let versions = ["redis", "rslock", "tokio"].map(|name| format!("`{name}` {}", version(name)));
    let rows = [
        ["date", &said("date", &["-u", "+%F"])?],
        ["machine", &format!("{count} × {model}, Linux {}", said("uname", &["-r"])?)],
        ["server", &format!("redis-server {}", server.info("server", "redis_version")?)],
        [
            "library",
            &format!(
                "leasehold {}, {}",
                env!("CARGO_PKG_VERSION"),
                said("git", &["rev-parse", "--short", "HEAD"])?
            ),
        ],
        ["crates", &versions.join(", ")],
        ["build", &format!("profile `{}`, for all contenders alike", profile()?)],
        [
            "repetitions",
            &format!("{} of each contender, unless stated otherwise", options.repeats()),
        ],
        [
            "clients",
            &format!(
                "tokio, {} worker threads in each process, all on one processor",
                options.workers
            ),
        ],
    ];
    Ok(rows
        .iter()
        .fold(String::from("\n"), |text, [what, which]| text + &format!("- {what}: {which}\n")))
}

/// Cargo names the directory of the binary after the build profile.
fn profile() -> Result<String, Fault> {
    let program = std::env::current_exe()?;
    let folder = program.parent().and_then(Path::file_name).ok_or("the binary has no directory")?;
    Ok(folder.to_string_lossy().into_owned())
}

/// Reads a dependency's version from `Cargo.lock` in the working directory.
fn version(name: &str) -> String {
    let lock = std::fs::read_to_string("Cargo.lock").unwrap_or_default();
    let entry = lock
        .split("[[package]]")
        .find(|entry| entry.contains(&format!("name = \"{name}\"\n")))
        .unwrap_or_default();
    entry
        .lines()
        .find_map(|line| line.strip_prefix("version = "))
        .unwrap_or("unknown")
        .trim_matches('"')
        .to_owned()
}

fn contenders() -> String {
    Kind::ALL.iter().map(|kind| format!("- **{kind}**: {}.\n", kind.meaning())).collect()
}

/// Shows the overhead of the `redis` crate: `bare` and `raw` send the same commands.
fn client_cost(results: &Results) -> String {
    let mut parts = Vec::new();
    for measured in results.groups.iter().filter(|measured| measured.group.figure == Figure::Cycles)
    {
        let median = |kind: Kind, of: fn(&crate::run::Outcome) -> f64| {
            spread(&measured.figures(kind, of)).map(|seen| seen.median)
        };
        let cpu = |kind: Kind| median(kind, |outcome| outcome.client_cpu * 100.0);
        if let (Some(bare), Some(raw), Some(ours)) =
            (cpu(Kind::Bare), cpu(Kind::Raw), cpu(Kind::Ours))
        {
            let [bare, raw, ours] = [bare, raw, ours].map(table::short);
            let (placement, tasks) = (measured.group.shape.placement, measured.group.shape.tasks);
            parts.push(vec![format!("{placement}, {tasks} tasks"), raw, bare, ours]);
        }
    }
    if parts.is_empty() {
        return String::new();
    }
    let header =
        ["client CPU per cycle, µs", "raw cycle", "bare: with the crate and tokio", "ours"]
            .map(str::to_owned)
            .to_vec();
    let rows = [vec![header], parts].concat();
    format!(
        "\nThe CPU cost of the client library, compared with hand-written commands:\n\n{}",
        table::render(&rows)
    )
}

fn group(measured: &Measured) -> String {
    let repeated = match measured.group.rounds {
        1 => String::new(),
        _ => format!("{} repetitions.\n\n", measured.repeats()),
    };
    let text = table::group(measured);
    let (name, table) = text.trim_start().split_once('\n').unwrap_or_default();
    let hold = measured.group.shape.hold;
    let held = match hold.most_us {
        0 => String::new(),
        most => format!(
            "Holds of {} to {} ms, uniformly distributed; two processes of one task each.\n\n",
            hold.least_us / 1_000,
            most / 1_000
        ),
    };
    format!("\n### {name}\n\n{repeated}{held}{table}")
}
