//! Markdown tables, for both the terminal and the benchmark page.

use crate::stats::{Spread, spread};
use crate::targets::Check;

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

/// Formats a section: its name, its description and its table.
pub fn section(section: &Section) -> String {
    format!(
        "\n{}: {}\n{}",
        section.name,
        section.intro,
        render(&section.rows)
    )
}

/// One benchmark's part of the report.
#[derive(Clone, Debug, Default)]
pub struct Section {
    pub name: String,
    /// The description above the table.
    pub intro: String,
    pub rows: Vec<Vec<String>>,
    pub checks: Vec<Check>,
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
