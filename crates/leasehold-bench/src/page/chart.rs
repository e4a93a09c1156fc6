//! Draws the sale as two bar charts, with a row for each store and lock.

use super::two_digits;
use crate::Error;
use crate::comparisons::results::{Measurement, OURS};
use crate::comparisons::sample::Sample;
use plotters::prelude::*;

const WIDTH: u32 = 860;
const MARGIN: i32 = 20;
const HEADER_HEIGHT: i32 = 88;
const ROW_HEIGHT: i32 = 24;
const STORE_GAP: i32 = 16;
const LOCK_LEFT: i32 = 130;
const BAR_HEIGHT: i32 = 17;
const MAX_BAR_WIDTH: f64 = 240.0;

const OUR_COLOUR: RGBColor = RGBColor(0, 114, 178);
const PEER_COLOUR: RGBColor = RGBColor(175, 175, 175);

struct Panel {
    title: &'static str,
    left: i32,
    figure: fn(&Sample) -> f64,
}

const PANELS: [Panel; 2] = [
    Panel {
        title: "Holds per second (more is better)",
        left: 245,
        figure: |sample| sample.holds,
    },
    Panel {
        title: "Longest wait in ms (less is better)",
        left: 555,
        figure: |sample| sample.longest_wait / 1e6,
    },
];

/// Returns the SVG of the case with this index in each of `sales`.
pub fn draw(sales: &[&Measurement], case: usize) -> Result<String, Error> {
    let heights = sales
        .iter()
        .map(|sale| sale.contenders.len() as i32 * ROW_HEIGHT + STORE_GAP);
    let height = u32::try_from(HEADER_HEIGHT + heights.sum::<i32>())?;
    let plain = ("sans-serif", 17).into_font();
    let bold = plain.style(FontStyle::Bold);
    let mut svg = String::new();
    let area = SVGBackend::with_string(&mut svg, (WIDTH, height)).into_drawing_area();
    area.fill(&WHITE)?;

    let processes = sales[0].cases[case].case.processes;
    let title = format!("{processes} processes share one lock across a network");
    area.draw(&Text::new(title, (MARGIN, MARGIN), bold.resize(22.0)))?;
    for panel in &PANELS {
        area.draw(&Text::new(
            panel.title,
            (panel.left, HEADER_HEIGHT - ROW_HEIGHT),
            plain.clone(),
        ))?;
    }

    let mut top = HEADER_HEIGHT;
    for sale in sales {
        area.draw(&Text::new(
            sale.store.label(),
            (MARGIN, top + 3),
            bold.clone(),
        ))?;
        for (index, name) in sale.contenders.iter().enumerate() {
            area.draw(&Text::new(
                name.as_str(),
                (LOCK_LEFT, top + 3),
                plain.clone(),
            ))?;
            let colour = if index == OURS {
                OUR_COLOUR
            } else {
                PEER_COLOUR
            };
            for panel in &PANELS {
                let value = sale.cases[case].median(index, panel.figure);
                let right =
                    panel.left + (MAX_BAR_WIDTH * value / panel.max(sales, case)).ceil() as i32;
                area.draw(&Rectangle::new(
                    [(panel.left, top), (right, top + BAR_HEIGHT)],
                    colour.filled(),
                ))?;
                area.draw(&Text::new(
                    two_digits(value),
                    (right + 6, top + 3),
                    plain.clone(),
                ))?;
            }
            top += ROW_HEIGHT;
        }
        top += STORE_GAP;
    }

    area.present()?;
    drop(area);
    Ok(svg)
}

impl Panel {
    fn max(&self, sales: &[&Measurement], case: usize) -> f64 {
        let values = sales.iter().flat_map(|sale| {
            (0..sale.contenders.len()).map(move |index| sale.cases[case].median(index, self.figure))
        });
        values.fold(0.0, f64::max)
    }
}
