//! Markdown tables, for both the terminal and the benchmark page.

use crate::contenders::Kind;
use crate::groups::{GroupRuns, Metric};
use crate::stats::{Spread, percentile, spread};
use crate::thresholds::Check;

/// Renders a table with aligned columns. The first row is the header.
pub fn render(rows: &[Vec<String>]) -> String {
    let columns = rows.iter().map(Vec::len).max().unwrap_or(0);
    let width = |column: usize| {
        rows.iter()
            .filter_map(|row| row.get(column))
            .map(|cell| cell.chars().count())
            .max()
            .unwrap_or(0)
    };
    let widths: Vec<usize> = (0..columns).map(|column| width(column).max(3)).collect();
    let mut text = String::new();
    for (index, row) in rows.iter().enumerate() {
        let cells = widths.iter().enumerate().map(|(column, width)| {
            let cell = row.get(column).map_or("", String::as_str);
            let pad = " ".repeat(width - cell.chars().count());
            if column == 0 {
                format!("{cell}{pad}")
            } else {
                format!("{pad}{cell}")
            }
        });
        text += &format!("| {} |\n", cells.collect::<Vec<_>>().join(" | "));
        if index == 0 {
            let rules = widths
                .iter()
                .enumerate()
                .map(|(column, width)| match column {
                    0 => "-".repeat(*width),
                    _ => format!("{}:", "-".repeat(width - 1)),
                });
            text += &format!("| {} |\n", rules.collect::<Vec<_>>().join(" | "));
        }
    }
    text
}

/// Formats the median and the range of `values`, as in `1.23 (0.98–1.40)`.
pub fn ratio(values: &[f64]) -> String {
    match spread(values) {
        Some(Spread { median, min, max }) => format!("{median:.2} ({min:.2}–{max:.2})"),
        None => "–".into(),
    }
}

/// Formats the median of `values`, with a suitable number of digits.
pub fn median(values: &[f64]) -> String {
    spread(values).map_or("–".into(), |spread| number(spread.median))
}

/// Formats `value` with about three significant digits, and spaces between thousands.
pub fn number(value: f64) -> String {
    match value.abs() {
        abs if !abs.is_finite() => "–".into(),
        abs if abs >= 1_000.0 => {
            let digits = format!("{value:.0}");
            let head = digits.len() % 3;
            let groups = digits.as_bytes()[head..]
                .chunks(3)
                .map(|group| String::from_utf8_lossy(group).into_owned());
            let head = Some(digits[..head].to_owned()).filter(|head| !head.is_empty());
            head.into_iter().chain(groups).collect::<Vec<_>>().join(" ")
        }
        abs if abs >= 100.0 => format!("{value:.0}"),
        abs if abs >= 10.0 => format!("{value:.1}"),
        abs if abs >= 0.1 || abs == 0.0 => format!("{value:.2}"),
        _ => format!("{value:.3}"),
    }
}

/// Formats nanoseconds with a suitable unit.
pub fn time(nanoseconds: f64) -> String {
    match nanoseconds {
        ns if !ns.is_finite() => "–".into(),
        ns if ns < 1e6 => format!("{} µs", number(ns / 1e3)),
        ns if ns < 1e9 => format!("{} ms", number(ns / 1e6)),
        ns => format!("{} s", number(ns / 1e9)),
    }
}

/// Renders a group: its name and its table.
pub fn group(runs: &GroupRuns) -> String {
    let group = &runs.group;
    let mut header = vec![
        "contender".to_owned(),
        group.metric.name().into(),
        format!("× {}", group.baseline()),
    ];
    let mut columns = vec![
        "wait p50",
        "p99",
        "max",
        "client CPU s/10k",
        "server CPU s/10k",
        "requests/cycle",
        "server reads/cycle",
    ];
    if group.workload.one_key {
        columns.extend(["Jain", "starved"]);
    }
    if group.metric == Metric::Latency {
        columns.insert(0, "p99 of it");
    }
    header.extend(columns.into_iter().map(str::to_owned));
    let mut rows = vec![header];
    rows.extend(group.contenders.iter().map(|kind| row(runs, *kind)));
    format!("\n{}\n{}", group.name, render(&rows))
}

/// Formats a section: its name, its description and its table.
pub fn section(section: &Section) -> String {
    format!(
        "\n{}: {}\n{}",
        section.name,
        section.intro,
        render(&section.rows)
    )
}

fn row(runs: &GroupRuns, kind: Kind) -> Vec<String> {
    let group = &runs.group;
    let metric = group.metric;
    let values = runs.values(kind, |outcome| metric.value(outcome));
    let wait = |quantile: f64| {
        spread(&runs.values(kind, |outcome| outcome.wait_percentile(quantile)))
            .map_or("–".into(), |s| time(s.median))
    };
    let value = match metric {
        Metric::Latency => spread(&values).map_or("–".into(), |spread| time(spread.median)),
        _ => median(&values),
    };
    let mut row = vec![kind.name().to_owned(), value];
    row.push(if kind == group.baseline() {
        "1".into()
    } else {
        ratio(&runs.ratios(kind, group.baseline(), |outcome| metric.value(outcome)))
    });
    if metric == Metric::Latency {
        row.push(time(
            percentile(&runs.samples(kind, |outcome| &outcome.latencies), 0.99) as f64,
        ));
    }
    row.extend([wait(0.5), wait(0.99), wait(1.0)]);
    row.push(median(&runs.values(kind, |outcome| outcome.client_cpu)));
    row.push(median(&runs.values(kind, |outcome| outcome.server_cpu)));
    row.push(median(&runs.values(kind, |outcome| outcome.requests)));
    row.push(median(&runs.values(kind, |outcome| outcome.reads)));
    if group.workload.one_key {
        row.push(median(&runs.values(kind, |outcome| outcome.jain)));
        row.push(
            spread(&runs.values(kind, |outcome| outcome.max_starvation as f64))
                .map_or("–".into(), |s| time(s.median)),
        );
    }
    row
}

/// The results of a section.
#[derive(Clone, Debug, Default)]
pub struct Section {
    pub name: String,
    /// The description above the table.
    pub intro: String,
    pub rows: Vec<Vec<String>>,
    pub checks: Vec<Check>,
    pub violations: Vec<String>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_have_three_digits_and_durations_a_unit() {
        assert_eq!(
            [12_345.0, 123.4, 12.34, 1.234, 0.0123, 0.0].map(number),
            ["12 345", "123", "12.3", "1.23", "0.012", "0.00"]
        );
        assert_eq!(number(123_456.0), "123 456");
        assert_eq!(
            [500.0, 1.5e6, 2e9].map(time),
            ["0.50 µs", "1.50 ms", "2.00 s"]
        );
    }

    #[test]
    fn columns_are_aligned() {
        let rows = [
            vec!["a".to_owned(), "b".into()],
            vec!["long name".into(), "1".into()],
        ];
        assert_eq!(
            render(&rows),
            "| a         |   b |\n| --------- | --: |\n| long name |   1 |\n"
        );
    }
}
