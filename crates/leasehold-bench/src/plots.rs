//! Draws the plots: bar charts for ratios, and percentile curves for tail latencies.
//!
//! A *contender* (`Kind`) is one lock implementation. A *group* is one workload with its
//! contenders, of which the first is the baseline for the ratios.

use crate::Error;
use crate::contenders::Kind;
use crate::groups::{GroupRuns, Metric};
use crate::stats::{percentile, spread};
use crate::suite::Results;
use plotters::coord::Shift;
use plotters::prelude::*;
use std::path::Path;

const PLOT_SIZE: (u32, u32) = (1_000, 520);
const GREY: RGBColor = RGBColor(110, 110, 110);

/// Returns a contender's colour in all plots. The colours are distinct on white and on black.
fn colour(kind: Kind) -> RGBColor {
    match kind {
        Kind::Ours => RGBColor(0, 114, 178),
        Kind::OursViaRedis => RGBColor(86, 180, 233),
        Kind::Bare => RGBColor(140, 140, 140),
        Kind::Poll10 => RGBColor(204, 121, 167),
        Kind::Poll1 => RGBColor(170, 68, 153),
        Kind::Rslock => RGBColor(213, 94, 0),
        Kind::Rslock1 => RGBColor(230, 159, 0),
        Kind::Blpop => RGBColor(0, 158, 115),
        Kind::Fifo => RGBColor(120, 190, 120),
        Kind::OursWithMetrics | Kind::Raw | Kind::NoLock => RGBColor(80, 80, 80),
    }
}

/// Draws all plots into `folder`. Returns the file name and the title of each.
pub fn draw(results: &Results, folder: &Path) -> Result<Vec<(String, String)>, Error> {
    std::fs::create_dir_all(folder)?;
    let groups_of = |metric: Metric| {
        results
            .groups
            .iter()
            .filter(move |runs| runs.group.metric == metric)
            .collect::<Vec<_>>()
    };
    let mut plots = Vec::new();
    for (file, metric, title) in [
        (
            "uncontended.svg",
            Metric::Cycles,
            "Uncontended cycles per second, × bare",
        ),
        (
            "hand-offs.svg",
            Metric::HandOffs,
            "Hand-offs per second of one lock, × the BLPOP floor",
        ),
    ] {
        // The cost of metrics is only shown as a table: a few percent would be invisible in a plot.
        let groups: Vec<_> = groups_of(metric)
            .into_iter()
            .filter(|runs| !runs.group.name.starts_with("observed"))
            .collect();
        if !groups.is_empty() {
            draw_bars(&folder.join(file), title, &groups)?;
            plots.push((file.to_owned(), title.to_owned()));
        }
    }
    for runs in groups_of(Metric::Latency) {
        let placement = runs.group.workload.placement;
        let file = format!("latency-{placement}.svg");
        let title = format!("From a release to the next grant, {placement}");
        let to_series = |kind: Kind| Series {
            name: kind.name(),
            kind,
            values: runs.samples(kind, |outcome| &outcome.latencies),
        };
        draw_tails(
            &folder.join(&file),
            &title,
            &contenders(&[runs])
                .into_iter()
                .map(to_series)
                .collect::<Vec<_>>(),
        )?;
        plots.push((file, title));
    }
    if let Some(runs) = groups_of(Metric::HandOffs)
        .into_iter()
        .find(|runs| runs.group.workload.processes > 1)
    {
        let file = "waits.svg";
        let title = "How long 64 tasks in 4 processes wait for one busy lock";
        let to_series = |(kind, name)| Series {
            name,
            kind,
            values: runs.samples(kind, |outcome| &outcome.waits),
        };
        let shown = README_LABELS
            .into_iter()
            .filter(|(kind, _)| runs.outcomes.contains_key(kind));
        draw_tails(
            &folder.join(file),
            title,
            &shown.map(to_series).collect::<Vec<_>>(),
        )?;
        plots.push((file.to_owned(), title.to_owned()));
    }
    Ok(plots)
}

/// The contenders in the README's plot, with plain labels. The lower bounds are not real locks.
const README_LABELS: [(Kind, &str); 5] = [
    (Kind::Ours, "Leasehold"),
    (Kind::OursViaRedis, "Leasehold, via Redis"),
    (Kind::Bare, "SET NX, tokio"),
    (Kind::Poll1, "SET NX, threads"),
    (Kind::Rslock1, "rslock"),
];

struct Series {
    name: &'static str,
    kind: Kind,
    values: Vec<u64>,
}

type Area<'a> = DrawingArea<SVGBackend<'a>, Shift>;

fn new_plot<'a>(path: &'a Path, title: &str) -> Result<Area<'a>, Error> {
    let area = SVGBackend::new(path, PLOT_SIZE).into_drawing_area();
    area.fill(&WHITE)?;
    Ok(area.titled(title, ("sans-serif", 22))?)
}

fn legend(area: &Area<'_>, names: impl Iterator<Item = (Kind, &'static str)>) -> Result<(), Error> {
    for (index, (kind, name)) in names.enumerate() {
        let y = 20 + 24 * index as i32;
        area.draw(&Rectangle::new(
            [(10, y), (24, y + 14)],
            colour(kind).filled(),
        ))?;
        area.draw(&Text::new(name, (32, y), ("sans-serif", 15)))?;
    }
    Ok(())
}

fn contenders(groups: &[&GroupRuns]) -> Vec<Kind> {
    Kind::ALL
        .into_iter()
        .filter(|kind| groups.iter().any(|runs| runs.outcomes.contains_key(kind)))
        .collect()
}

/// Draws a cluster of bars for each group: the medians, with their range as an error bar.
fn draw_bars(path: &Path, title: &str, groups: &[&GroupRuns]) -> Result<(), Error> {
    let area = new_plot(path, title)?;
    let (plot_area, legend_area) = area.split_horizontally(PLOT_SIZE.0 - 170);
    let kinds = contenders(groups);
    legend(&legend_area, kinds.iter().map(|kind| (*kind, kind.name())))?;
    let metric = groups[0].group.metric;
    // Hand-off rates differ by a factor of up to 1000.
    let (min, max) = if metric == Metric::Cycles {
        (0.1, 5.0)
    } else {
        (0.001, 100.0)
    };
    let mut chart = ChartBuilder::on(&plot_area)
        .margin(10)
        .x_label_area_size(34)
        .y_label_area_size(64)
        .build_cartesian_2d(0.0..groups.len() as f64, (min..max).log_scale())?;
    let label = |x: &f64| {
        groups
            .get(x.floor() as usize)
            .map_or(String::new(), |runs| short_name(&runs.group.name))
    };
    chart
        .configure_mesh()
        .disable_x_mesh()
        .x_labels(groups.len() * 2 + 1)
        .x_label_formatter(&|x| {
            if (x.fract() - 0.5).abs() < 0.01 {
                label(x)
            } else {
                String::new()
            }
        })
        .y_label_formatter(&|ratio| format!("{ratio} ×"))
        .label_style(("sans-serif", 14))
        .draw()?;
    chart.draw_series([PathElement::new(
        [(0.0, 1.0), (groups.len() as f64, 1.0)],
        GREY.stroke_width(1),
    )])?;
    // Each group has one unit of the x axis. Its bars fill 0.86 of it, between margins of 0.07.
    let width = 0.86 / kinds.len() as f64;
    for (index, runs) in groups.iter().enumerate() {
        for (slot, kind) in kinds.iter().enumerate() {
            let ratios = if *kind == runs.group.baseline() {
                vec![1.0]
            } else {
                runs.ratios(*kind, runs.group.baseline(), |outcome| {
                    metric.value(outcome)
                })
            };
            let Some(stats) = spread(&ratios) else {
                continue;
            };
            let x = index as f64 + 0.07 + slot as f64 * width;
            let clip = |ratio: f64| ratio.clamp(min, max);
            let bar = [(x, min), (x + width * 0.9, clip(stats.median))];
            chart.draw_series([Rectangle::new(bar, colour(*kind).filled())])?;
            let middle = x + width * 0.45;
            chart.draw_series([PathElement::new(
                [(middle, clip(stats.min)), (middle, clip(stats.max))],
                BLACK,
            )])?;
        }
    }
    area.present()?;
    Ok(())
}

fn short_name(name: &str) -> String {
    name.split('/')
        .skip(1)
        .collect::<Vec<_>>()
        .join(", ")
        .replace('-', " ")
}

/// The highest plotted percentile, as a number of nines: 99.99 %.
const MAX_NINES: f64 = 4.0;

/// Draws each contender's time by percentile. The x axis counts nines: 1 is 90 %, 2 is 99 %, and
/// 0.3, where it starts, is the median. The samples are in nanoseconds, and the y axis in µs.
fn draw_tails(path: &Path, title: &str, series: &[Series]) -> Result<(), Error> {
    let area = new_plot(path, title)?;
    let (plot_area, legend_area) = area.split_horizontally(PLOT_SIZE.0 - 170);
    legend(
        &legend_area,
        series.iter().map(|line| (line.kind, line.name)),
    )?;
    let max_us = series
        .iter()
        .filter_map(|line| line.values.last())
        .max()
        .copied()
        .unwrap_or(1_000_000) as f64
        / 1e3;
    let mut chart = ChartBuilder::on(&plot_area)
        .margin(10)
        .x_label_area_size(34)
        .y_label_area_size(74)
        .build_cartesian_2d(0.3..MAX_NINES, (10.0..max_us.max(100.0) * 1.2).log_scale())?;
    chart
        .configure_mesh()
        .x_labels(5)
        .x_label_formatter(&|nines| {
            if nines.fract() < 0.01 {
                format_nines(*nines)
            } else {
                String::new()
            }
        })
        .y_label_formatter(&|us| crate::table::time(us * 1e3))
        .x_desc("share of all measurements")
        .y_desc("took at most")
        .label_style(("sans-serif", 14))
        .draw()?;
    for Series { kind, values, .. } in series {
        // A curve ends at the highest percentile that its number of samples supports.
        let last = (values.len() as f64).log10().min(MAX_NINES);
        let point = |nines: f64| {
            (
                nines,
                percentile(values, 1.0 - 10f64.powf(-nines)) as f64 / 1e3,
            )
        };
        let points: Vec<(f64, f64)> = (0..=200)
            .map(|step| 0.3 + (last - 0.3) * f64::from(step) / 200.0)
            .map(point)
            .collect();
        if values.len() > 2 {
            chart.draw_series([PathElement::new(points, colour(*kind).stroke_width(2))])?;
        }
    }
    area.present()?;
    Ok(())
}

fn format_nines(nines: f64) -> String {
    let percent = 100.0 - 10f64.powf(2.0 - nines);
    format!("{} %", (percent * 1e4).round() / 1e4)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn axis_labels_are_formatted() {
        assert_eq!(
            [1.0, 2.0, 3.0, 4.0].map(format_nines),
            ["90 %", "99 %", "99.9 %", "99.99 %"]
        );
        assert_eq!(short_name("one-key/cross/4x16-tasks"), "cross, 4x16 tasks");
    }
}
