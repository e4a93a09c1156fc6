//! Statistics for the benchmark: percentiles, rates and fairness.

use hdrhistogram::Histogram;
use serde::Serialize;
use std::time::Duration;

/// One hour. Nothing that is measured here takes longer.
const MAX_NANOS: u64 = 3_600_000_000_000;

/// A histogram of durations.
#[derive(Clone, Debug)]
pub struct Durations(Histogram<u64>);

impl Default for Durations {
    fn default() -> Durations {
        Durations(
            Histogram::new_with_bounds(1, MAX_NANOS, 3)
                .expect("the bounds and the precision are valid"),
        )
    }
}

impl Durations {
    /// Records one duration.
    pub fn record(&mut self, duration: Duration) {
        self.0
            .saturating_record(u64::try_from(duration.as_nanos()).unwrap_or(MAX_NANOS));
    }

    /// Adds all durations of `other`.
    pub fn merge(&mut self, other: &Durations) {
        self.0
            .add(&other.0)
            .expect("all histograms have the same bounds");
    }

    /// Returns the number of recorded durations.
    pub fn count(&self) -> u64 {
        self.0.len()
    }

    /// Returns the percentiles, rounded to 0.1 µs.
    pub fn percentiles(&self) -> Percentiles {
        let micros = |nanos: u64| (nanos as f64 / 100.0).round() / 10.0;
        let micros_at = |quantile| micros(self.0.value_at_quantile(quantile));
        Percentiles {
            p50: micros_at(0.5),
            p90: micros_at(0.9),
            p99: micros_at(0.99),
            p99_9: micros_at(0.999),
            max: micros(self.0.max()),
        }
    }
}

/// Percentiles, in microseconds.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub struct Percentiles {
    /// The median.
    pub p50: f64,
    /// The 90th percentile.
    pub p90: f64,
    /// The 99th percentile.
    pub p99: f64,
    /// The 99.9th percentile.
    pub p99_9: f64,
    /// The maximum.
    pub max: f64,
}

/// Returns Jain's fairness index: 1 if all shares are equal, 1/n if one has everything.
pub fn jain_index(shares: &[u64]) -> f64 {
    let sum: f64 = shares.iter().map(|&share| share as f64).sum();
    let squares: f64 = shares.iter().map(|&share| (share as f64).powi(2)).sum();
    let index = if squares == 0.0 {
        1.0
    } else {
        sum * sum / (shares.len() as f64 * squares)
    };
    (index * 1e4).round() / 1e4
}

/// Returns the rate per second, rounded to one decimal.
pub fn per_second(count: u64, elapsed: Duration) -> f64 {
    let seconds = elapsed.as_secs_f64();
    if seconds > 0.0 {
        (count as f64 / seconds * 10.0).round() / 10.0
    } else {
        0.0
    }
}

/// Formats microseconds with a suitable unit.
pub fn format_duration(micros: f64) -> String {
    match micros {
        ..10.0 => format!("{micros:.1}µs"),
        ..10_000.0 => format!("{micros:.0}µs"),
        ..10_000_000.0 => format!("{:.0}ms", micros / 1e3),
        _ => format!("{:.0}s", micros / 1e6),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_are_accurate_to_a_thousandth() {
        let mut durations = Durations::default();
        for micros in 1..=1000 {
            durations.record(Duration::from_micros(micros));
        }
        let mut merged = Durations::default();
        merged.merge(&durations);
        let p = merged.percentiles();

        for (actual, exact) in [
            (p.p50, 500.0),
            (p.p90, 900.0),
            (p.p99, 990.0),
            (p.max, 1000.0),
        ] {
            assert!(
                (actual - exact).abs() <= exact / 1000.0 + 0.1,
                "{actual} for {exact}"
            );
        }

        assert_eq!(merged.count(), 1000);
    }

    #[test]
    fn oversized_duration_is_clamped() {
        let mut durations = Durations::default();
        durations.record(Duration::MAX);
        durations.record(Duration::ZERO);
        assert_eq!(durations.count(), 2);
        assert!(durations.percentiles().max >= 3.59e9);
    }

    #[test]
    fn jain_index_ranges_from_one_nth_to_one() {
        assert_eq!(jain_index(&[5, 5, 5]), 1.0);
        assert_eq!(jain_index(&[9, 0, 0]), 0.3333);
        assert_eq!(jain_index(&[0, 0]), 1.0);
    }
}
