//! The summary on the benchmark page: where Leasehold is faster than a peer, and where slower.
//!
//! A *peer* is another lock on the same server. The ratios for Redis come from the measured runs,
//! and those for other stores are parsed from the text cells of their sections' tables.

use crate::contenders::Kind;
use crate::stats::spread;
use crate::suite::Results;
use crate::table;

const INTRODUCTION: &str = "The tables compare the Rust library with other locks on the same server. A ratio is Leasehold's throughput divided by
the peer's. Under contention, throughput counts hand-offs to another task, so a polling task that takes the lock again does not count.
The [client benchmarks](client-benchmarks.md) compare Python with redis-py, Java with Redisson, Node.js with redlock, and Go with redsync.
";

/// The workloads on one Redis server: the group, its description, and the peer.
const REDIS_WORKLOADS: [(&str, &str, Kind); 9] = [
    (
        "uncontended/cross/1-tasks",
        "1 task, no contention",
        Kind::Bare,
    ),
    (
        "uncontended/cross/16-tasks",
        "16 tasks, each with its own lock",
        Kind::Bare,
    ),
    (
        "uncontended/cross/64-tasks",
        "64 tasks, each with its own lock",
        Kind::Bare,
    ),
    (
        "uncontended/cross/1-tasks",
        "1 task, no contention",
        Kind::Rslock,
    ),
    (
        "uncontended/cross/16-tasks",
        "16 tasks, each with its own lock",
        Kind::Rslock,
    ),
    (
        "uncontended/cross/64-tasks",
        "64 tasks, each with its own lock",
        Kind::Rslock,
    ),
    (
        "one-key/cross/16-tasks",
        "16 tasks of one process, one lock",
        Kind::Rslock1,
    ),
    (
        "one-key/cross/4x16-tasks",
        "4 processes of 16 tasks, one lock",
        Kind::Rslock1,
    ),
    (
        "one-key/cross/4x16-tasks",
        "4 processes of 16 tasks, one lock",
        Kind::Bare,
    ),
];

struct Comparison {
    workload: String,
    peer: String,
    ratio: f64,
}

/// Returns the text that follows the page's title.
pub fn render(results: &Results) -> String {
    let all = compare_on_redis(results).chain(compare_on_other_stores(results));
    let (faster, slower): (Vec<_>, Vec<_>) = all.partition(|result| result.ratio >= 1.0);
    INTRODUCTION.to_owned() + &render_table("faster", faster) + &render_table("slower", slower)
}

fn compare_on_redis(results: &Results) -> impl Iterator<Item = Comparison> {
    REDIS_WORKLOADS
        .into_iter()
        .filter_map(|(name, workload, peer)| {
            let runs = results.groups.iter().find(|runs| runs.group.name == name)?;
            let median = |kind| {
                let values = runs.values(kind, |outcome| runs.group.metric.value(outcome));
                spread(&values).map(|stats| stats.median)
            };
            let ratio = median(Kind::Ours)? / median(peer)?;
            let peer = match peer {
                Kind::Rslock => "rslock",
                Kind::Rslock1 => "rslock, retrying every 1 ms",
                _ if name.starts_with("uncontended") => "`SET NX`",
                _ => "`SET NX`, retrying every 1 ms",
            };
            Some(Comparison {
                workload: format!("Redis: {workload}"),
                peer: peer.into(),
                ratio,
            })
        })
}

/// An SQL database has two rows, since the flush of each commit is most of its cost.
fn compare_on_other_stores(results: &Results) -> Vec<Comparison> {
    let mut comparisons = Vec::new();

    for row in rows_of(results, "stores/cross") {
        let [store, native, _, ratio, ..] = row else {
            continue;
        };
        let compare = |setting: &str, ratio: &str| {
            let workload = format!("{store}{setting}: 1 task, no contention");
            // The cell has the median and its range, as in `0.89 (0.77–1.10)`.
            let ratio = ratio.split(' ').next()?.parse().ok()?;
            Some(Comparison {
                workload,
                peer: native.clone(),
                ratio,
            })
        };

        let is_sql = matches!(store.as_str(), "PostgreSQL" | "MariaDB");
        comparisons.extend(compare(if is_sql { ", without fsync" } else { "" }, ratio));

        let durable =
            rows_of(results, "databases/cross").find(|row| row[0] == *store && row[1] == "1 task");
        comparisons.extend(durable.and_then(|row| compare(", durable commits", row.last()?)));
    }
    comparisons
}

/// Returns the rows of a section, without its header.
fn rows_of<'a>(results: &'a Results, name: &'a str) -> impl Iterator<Item = &'a [String]> {
    let sections = results
        .sections
        .iter()
        .filter(move |section| section.name == name);
    sections.flat_map(|section| section.rows.iter().skip(1).map(Vec::as_slice))
}

fn render_table(verdict: &str, comparisons: Vec<Comparison>) -> String {
    if comparisons.is_empty() {
        return String::new();
    }
    let mut rows = vec![["workload", "peer", "ratio"].map(str::to_owned).to_vec()];
    let row = |c: Comparison| vec![c.workload, c.peer, format!("{} ×", table::number(c.ratio))];
    rows.extend(comparisons.into_iter().map(row));
    format!(
        "\n## Where Leasehold is {verdict}\n\n{}",
        table::render(&rows)
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::table::Section;

    #[test]
    fn sql_store_is_listed_with_and_without_fsync() {
        let section = |name: &str, row: [&str; 4]| Section {
            name: name.into(),
            rows: vec![Vec::new(), row.map(str::to_owned).to_vec()],
            ..Section::default()
        };
        let sections = vec![
            section("stores/cross", ["MariaDB", "GET_LOCK", "9", "0.31"]),
            section("databases/cross", ["MariaDB", "1 task", "3", "0.09"]),
        ];

        let text = render(&Results {
            groups: Vec::new(),
            sections,
        });

        for (setting, ratio) in [("without fsync", "0.31"), ("durable commits", "0.09")] {
            assert!(
                text.lines()
                    .any(|line| line.contains(setting) && line.contains(ratio)),
                "{text}"
            );
        }
    }

    #[test]
    fn peer_is_listed_as_faster_or_slower_by_ratio() {
        let rows = [
            ["store", "native lock", "cycles/s", "× native"],
            ["etcd", "lock service", "1 450", "0.89 (0.77–1.10)"],
            ["ZooKeeper", "numbered nodes", "2 558", "1.26 (0.98–1.31)"],
        ];
        let rows = rows.map(|row| row.map(str::to_owned).to_vec()).to_vec();
        let stores = Section {
            name: "stores/cross".into(),
            rows,
            ..Section::default()
        };

        let text = render(&Results {
            groups: Vec::new(),
            sections: vec![stores],
        });

        let (faster, slower) = text.split_once("is slower").unwrap();
        assert!(
            faster.contains("numbered nodes | 1.26 ×") && !faster.contains("etcd"),
            "{text}"
        );
        assert!(slower.contains("lock service | 0.89 ×"), "{text}");
    }
}
