//! Statistics: medians with their range, percentiles, ratios between adjacent runs, and fairness.

/// The median and the range of a value over all repetitions.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Spread {
    pub median: f64,
    pub min: f64,
    pub max: f64,
}

/// Returns `None` if no value is finite.
pub fn spread(values: &[f64]) -> Option<Spread> {
    let mut sorted: Vec<f64> = values
        .iter()
        .copied()
        .filter(|value| value.is_finite())
        .collect();
    sorted.sort_by(f64::total_cmp);
    let min = *sorted.first()?;
    let max = *sorted.last()?;
    let mid = sorted.len() / 2;
    let median = if sorted.len() % 2 == 1 {
        sorted[mid]
    } else {
        (sorted[mid - 1] + sorted[mid]) / 2.0
    };
    Some(Spread { median, min, max })
}

/// Returns NaN if no value is finite.
pub fn median(values: impl IntoIterator<Item = f64>) -> f64 {
    spread(&Vec::from_iter(values)).map_or(f64::NAN, |spread| spread.median)
}

/// Returns the `quantile` (0 to 1) of `sorted`, or 0 if it is empty.
pub fn percentile(sorted: &[u64], quantile: f64) -> u64 {
    let rank = (quantile * sorted.len() as f64).ceil() as usize;
    sorted
        .get(rank.clamp(1, sorted.len().max(1)) - 1)
        .copied()
        .unwrap_or(0)
}

/// Returns Jain's fairness index: 1 if all shares are equal, 1/n if one has everything.
pub fn jain_index(shares: &[u64]) -> f64 {
    let sum: f64 = shares.iter().map(|share| *share as f64).sum();
    let squares: f64 = shares.iter().map(|share| (*share as f64).powi(2)).sum();
    if squares == 0.0 {
        0.0
    } else {
        sum * sum / (shares.len() as f64 * squares)
    }
}

/// Returns the ratio of each value to the mean of the baseline's runs just before and after it. The
/// runs alternate, starting with the baseline.
pub fn ratios(values: &[f64], baseline: &[f64]) -> Vec<f64> {
    let adjacent_mean = |index: usize| match (baseline.get(index), baseline.get(index + 1)) {
        (Some(before), Some(after)) => (before + after) / 2.0,
        (Some(before), None) => *before,
        _ => f64::NAN,
    };
    values
        .iter()
        .enumerate()
        .map(|(index, value)| value / adjacent_mean(index))
        .filter(|ratio| ratio.is_finite())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spread_has_median_min_and_max() {
        assert_eq!(
            spread(&[3.0, 1.0, 2.0]),
            Some(Spread {
                median: 2.0,
                min: 1.0,
                max: 3.0
            })
        );
        assert_eq!(spread(&[4.0, 1.0]).unwrap().median, 2.5);
        assert_eq!(spread(&[f64::NAN]), None);
    }

    #[test]
    fn percentile_is_one_of_the_samples() {
        let sorted: Vec<u64> = (1..=100).collect();
        assert_eq!(
            (
                percentile(&sorted, 0.5),
                percentile(&sorted, 0.99),
                percentile(&sorted, 1.0)
            ),
            (50, 99, 100)
        );
        assert_eq!((percentile(&[7], 0.01), percentile(&[], 0.5)), (7, 0));
    }

    #[test]
    fn jain_index_ranges_from_one_nth_to_one() {
        assert_eq!(jain_index(&[5, 5, 5, 5]), 1.0);
        assert_eq!(jain_index(&[20, 0, 0, 0]), 0.25);
        assert_eq!(jain_index(&[0, 0]), 0.0);
        assert!((jain_index(&[10, 5]) - 0.9).abs() < 1e-12);
    }

    #[test]
    fn ratios_use_adjacent_baseline_runs() {
        assert_eq!(ratios(&[3.0, 3.0], &[1.0, 2.0]), [2.0, 1.5]);
        assert!(ratios(&[1.0], &[]).is_empty());
        assert!(ratios(&[1.0], &[0.0]).is_empty());
    }

    #[test]
    fn linear_drift_cancels_out() {
        let baseline = [100.0, 80.0, 60.0, 40.0];
        let values: Vec<f64> = [90.0, 70.0, 50.0].iter().map(|value| value * 0.9).collect();
        assert!(
            ratios(&values, &baseline)
                .iter()
                .all(|ratio| (ratio - 0.9).abs() < 1e-12)
        );
    }
}
