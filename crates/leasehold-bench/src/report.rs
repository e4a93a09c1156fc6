//! The benchmark page that a full run writes: all results, the test system, and the contenders.

use crate::contenders::Kind;
use crate::groups::{GroupRuns, Metric};
use crate::server::Server;
use crate::stats::spread;
use crate::suite::Results;
use crate::{Error, Options, plots, summary, table, thresholds};
use std::fs;
use std::path::Path;
use std::process::Command;

/// Writes `library-benchmarks.md` and its plots into `folder`.
pub fn write(
    results: &Results,
    server: &mut Server,
    options: &Options,
    folder: &Path,
) -> Result<(), Error> {
    let images = plots::draw(results, &folder.join("benchmarks"))?;
    let mut text = String::from(HEADER) + &summary::render(results) + METHOD;
    text += &render_environment(server, options)?;
    text += "\n## Contenders\n\n";
    text += &render_contenders();
    text += &render_client_cost(results);
    for (heading, metric) in METRICS {
        let groups: Vec<&GroupRuns> = results
            .groups
            .iter()
            .filter(|runs| runs.group.metric == metric)
            .collect();
        if !groups.is_empty() {
            text += &format!("\n## {heading}\n");
            groups.iter().for_each(|runs| text += &render_group(runs));
        }
    }
    for (file, title) in images {
        text += &format!("\n![{title}](benchmarks/{file})\n");
    }
    text += "\n## Other measurements\n";
    for section in &results.sections {
        text += &format!(
            "\n### {}\n\n{}\n\n{}",
            section.name,
            section.intro,
            table::render(&section.rows)
        );
    }
    text += "\n## Project targets\n\nThese are the project's own goals, judged by the medians of this run.\n\n";
    text += &thresholds::render(&results.checks());
    fs::write(folder.join("library-benchmarks.md"), text)?;
    Ok(())
}

const METRICS: [(&str, Metric); 3] = [
    ("Uncontended: each task its own lock", Metric::Cycles),
    ("Contended: all tasks one lock", Metric::HandOffs),
    ("From a release to the next grant", Metric::Latency),
];

const HEADER: &str = "# Library benchmarks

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

fn render_environment(server: &mut Server, options: &Options) -> Result<String, Error> {
    let stdout_of = |program: &str, args: &[&str]| -> Result<String, Error> {
        let output = Command::new(program).args(args).output()?;
        Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
    };
    let cpus = fs::read_to_string("/proc/cpuinfo")?;
    let model = cpus
        .lines()
        .find_map(|line| line.strip_prefix("model name"))
        .unwrap_or("unknown")
        .trim_start_matches(['\t', ' ', ':']);
    let count = cpus
        .lines()
        .filter(|line| line.starts_with("processor"))
        .count();
    let versions = ["redis", "rslock", "tokio"].map(|name| format!("`{name}` {}", version(name)));
    let rows = [
        ["date", &stdout_of("date", &["-u", "+%F"])?],
        [
            "machine",
            &format!("{count} × {model}, Linux {}", stdout_of("uname", &["-r"])?),
        ],
        [
            "server",
            &format!("redis-server {}", server.info("server", "redis_version")?),
        ],
        [
            "library",
            &format!(
                "leasehold {}, {}",
                env!("CARGO_PKG_VERSION"),
                stdout_of("git", &["rev-parse", "--short", "HEAD"])?
            ),
        ],
        ["crates", &versions.join(", ")],
        [
            "build",
            &format!("profile `{}`, for all contenders alike", build_profile()?),
        ],
        [
            "repetitions",
            &format!(
                "{} of each contender, unless stated otherwise",
                options.repeats()
            ),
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
        .fold(String::from("\n"), |text, [label, value]| {
            text + &format!("- {label}: {value}\n")
        }))
}

/// Cargo names the directory of the binary after the build profile.
fn build_profile() -> Result<String, Error> {
    let program = std::env::current_exe()?;
    let folder = program
        .parent()
        .and_then(Path::file_name)
        .ok_or("the binary has no directory")?;
    Ok(folder.to_string_lossy().into_owned())
}

/// Reads a dependency's version from `Cargo.lock` in the working directory.
fn version(name: &str) -> String {
    let lock_file = std::fs::read_to_string("Cargo.lock").unwrap_or_default();
    let entry = lock_file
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

fn render_contenders() -> String {
    Kind::ALL
        .iter()
        .map(|kind| format!("- **{kind}**: {}.\n", kind.description()))
        .collect()
}

/// Shows the overhead of the `redis` crate: `bare` and `raw` send the same commands.
fn render_client_cost(results: &Results) -> String {
    let mut body = Vec::new();
    for runs in results
        .groups
        .iter()
        .filter(|runs| runs.group.metric == Metric::Cycles)
    {
        let median = |kind: Kind, metric: fn(&crate::run::Outcome) -> f64| {
            spread(&runs.values(kind, metric)).map(|stats| stats.median)
        };
        // `client_cpu` is in seconds per 10 000 cycles, so 100 times that is µs per cycle.
        let cpu = |kind: Kind| median(kind, |outcome| outcome.client_cpu * 100.0);
        if let (Some(bare), Some(raw), Some(ours)) =
            (cpu(Kind::Bare), cpu(Kind::Raw), cpu(Kind::Ours))
        {
            let [bare, raw, ours] = [bare, raw, ours].map(table::number);
            let placement = runs.group.workload.placement;
            let tasks = runs.group.workload.tasks;
            body.push(vec![format!("{placement}, {tasks} tasks"), raw, bare, ours]);
        }
    }
    if body.is_empty() {
        return String::new();
    }
    let header = [
        "client CPU per cycle, µs",
        "raw cycle",
        "bare: with the crate and tokio",
        "ours",
    ]
    .map(str::to_owned)
    .to_vec();
    let rows = [vec![header], body].concat();
    format!(
        "\nThe CPU cost of the client library, compared with hand-written commands:\n\n{}",
        table::render(&rows)
    )
}

fn render_group(runs: &GroupRuns) -> String {
    let repeats_note = match runs.group.rounds {
        1 => String::new(),
        _ => format!("{} repetitions.\n\n", runs.repeats()),
    };
    let text = table::group(runs);
    let (name, table) = text.trim_start().split_once('\n').unwrap_or_default();
    let hold = runs.group.workload.hold;
    let hold_note = match hold.max_us {
        0 => String::new(),
        max_us => format!(
            "Holds of {} to {} ms, uniformly distributed; two processes of one task each.\n\n",
            hold.min_us / 1_000,
            max_us / 1_000
        ),
    };
    format!("\n### {name}\n\n{repeats_note}{hold_note}{table}")
}
