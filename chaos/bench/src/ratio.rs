//! The ratio of two series that were measured in pairs, with its confidence interval.

use std::fmt;

/// The 97.5 % quantiles of Student's t, for 1 to 10 degrees of freedom.
const T_QUANTILES: [f64; 10] = [
    12.706, 4.303, 3.182, 2.776, 2.571, 2.447, 2.365, 2.306, 2.262, 2.228,
];
/// The 97.5 % quantile of the normal distribution.
const Z: f64 = 1.959_964;

/// The geometric mean of paired ratios, and its 95 % confidence interval.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) struct Ratio {
    pub(crate) mean: f64,
    /// The interval runs from `mean / factor` to `mean * factor`.
    factor: f64,
}

impl Ratio {
    /// Applies Student's t to the logarithms of the pairs' ratios, because a busy machine slows
    /// both sides of a pair by a factor. Skips pairs with an unknown side, and needs two others.
    pub(crate) fn of(pairs: impl IntoIterator<Item = (f64, f64)>) -> Option<Self> {
        let logs: Vec<f64> = (pairs.into_iter())
            .map(|(own, other)| (own / other).ln())
            .filter(|log| log.is_finite())
            .collect();
        if logs.len() < 2 {
            return None;
        }
        let count = logs.len() as f64;
        let mean = logs.iter().sum::<f64>() / count;
        let squares: f64 = logs.iter().map(|log| (log - mean).powi(2)).sum();
        let standard_error = (squares / (count - 1.0) / count).sqrt();
        Some(Self {
            mean: mean.exp(),
            factor: (t_quantile(logs.len() - 1) * standard_error).exp(),
        })
    }

    /// Whether the interval ends at most `share` (0.05 is 5 %) above the mean.
    pub(crate) fn is_within(self, share: f64) -> bool {
        self.factor <= 1.0 + share
    }
}

impl fmt::Display for Ratio {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let low = self.mean / self.factor;
        let high = self.mean * self.factor;
        write!(f, "{:.2} ({low:.2}–{high:.2})", self.mean)
    }
}

/// Formats a ratio, or as empty if the ratio is unknown.
pub(crate) fn show(ratio: Option<Ratio>) -> String {
    ratio.map_or_else(String::new, |ratio| ratio.to_string())
}

fn t_quantile(degrees: usize) -> f64 {
    if let Some(quantile) = T_QUANTILES.get(degrees - 1) {
        return *quantile;
    }
    // The Cornish-Fisher expansion is within 0.003 from here on.
    let degrees = degrees as f64;
    let first = (Z.powi(3) + Z) / 4.0;
    let second = (5.0 * Z.powi(5) + 16.0 * Z.powi(3) + 3.0 * Z) / 96.0;
    Z + first / degrees + second / degrees.powi(2)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantiles_beyond_the_table_match_the_published_ones() {
        for (degrees, expected) in [(11, 2.201), (20, 2.086), (30, 2.042), (120, 1.980)] {
            assert!((t_quantile(degrees) - expected).abs() < 0.003, "{degrees}");
        }
    }

    #[test]
    fn the_interval_is_symmetric_in_logarithms() {
        // The logarithms to base 2 are -1, 0 and 1, so the factor is 2 ^ (4.303 / √3).
        let ratio = Ratio::of([(1.0, 2.0), (3.0, 3.0), (8.0, 4.0)]).unwrap();
        assert_eq!(ratio.to_string(), "1.00 (0.18–5.60)");
        assert!(ratio.is_within(4.6) && !ratio.is_within(4.5));
    }

    #[test]
    fn a_slowdown_of_both_sides_cancels_out() {
        let ratio = Ratio::of([1.0, 3.0, 10.0].map(|load| (8.0 * load, 10.0 * load))).unwrap();
        assert_eq!(ratio.to_string(), "0.80 (0.80–0.80)");
    }

    #[test]
    fn the_manual_has_no_interval_beyond_ten_percent() {
        let page = include_str!("../../../docs/reference/performance.md");
        let ends = |rest: &str| {
            let (low, high) = rest.split_once(')')?.0.split_once('–')?;
            Some((low.parse::<f64>().ok()?, high.parse::<f64>().ok()?))
        };
        let intervals = Vec::from_iter(page.split('(').filter_map(ends));
        assert!(!intervals.is_empty());
        for (low, high) in intervals {
            // Both ends are rounded to two digits.
            let factor = ((high - 0.005) / (low + 0.005)).sqrt();
            assert!(factor <= 1.1, "{low}–{high}: measure with --precision 10");
        }
    }

    #[test]
    fn a_ratio_needs_two_known_pairs() {
        assert_eq!(Ratio::of([(1.0, 2.0), (f64::NAN, 1.0), (1.0, 0.0)]), None);
    }
}
