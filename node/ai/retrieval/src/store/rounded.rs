//! Vectors with 8 bits a value, and bounds on the distances to them. Pure.
//!
//! A value becomes a *code* from -127 to 127, and two codes share a 16-bit *word*. Products are
//! summed as integers, and every float operation has a fixed order, so all processors get the same
//! bounds.

use super::distance::{Metric, Probe, sum};

/// The number of vectors that are scanned side by side. One core reads memory nearly twice as fast
/// from four places as from one.
pub(super) const STREAMS: usize = 4;
/// The half-width of the bounds, in standard deviations of the rounding errors.
const DEVIATIONS: f64 = 4.0;
/// The variance of the error of rounding to an integer.
const ROUNDING_VARIANCE: f64 = 1.0 / 12.0;
/// The greatest weight, and the greatest sum of products before rounding.
const MAX_SUM: f64 = 30_000.0;
/// The greatest sum with all rounding errors. It fits an `i16` even if lengths are slightly off.
const MAX_ROUNDED_SUM: f64 = 32_700.0;

/// The sizes that belong to a vector's codes.
#[derive(Clone, Copy, Default)]
pub(super) struct Scale {
    /// The value of the code 1.
    step: f32,
    /// The length of the codes as a vector.
    pub(super) code_length: f32,
}

/// The range in which a cost very probably lies. Costs are ordered as the distances are.
#[derive(Clone, Copy, Debug)]
pub(super) struct Bounds {
    pub(super) least: f64,
    pub(super) most: f64,
}

/// The number of words of a vector.
pub(super) fn width(dim: usize) -> usize {
    dim.div_ceil(2)
}

/// Rounds a vector to words.
pub(super) fn round(values: &[f32]) -> (Vec<i16>, Scale) {
    // Adding this float leaves the nearest integer in the low bits. `f32::round` would be a call
    // for each value, which takes seconds for a million vectors.
    const ROUNDER: f32 = (3 << 22) as f32;
    let largest = values.iter().map(|value| value.abs().to_bits()).max();
    let factor = f32::from(i8::MAX) / f32::from_bits(largest.unwrap_or_default());
    let factor = if factor.is_finite() { factor } else { 0.0 };
    let code = |value: &f32| (value * factor + ROUNDER).to_bits() as i8;
    let mut codes: Vec<i8> = values.iter().map(code).collect();
    // With this step the error is at right angles to the vector, and so is least for near queries.
    let product = sum(values, &codes, |value, code| value * f32::from(code));
    let step = sum(values, values, |a, b| a * b) / product;
    let squares = sum(values, &codes, |_, code| f32::from(code) * f32::from(code));
    let scale = Scale {
        step: if step.is_finite() { step } else { 0.0 },
        code_length: squares.sqrt(),
    };
    codes.resize(2 * width(values.len()), 0);
    let word = |pair: &[i8; 2]| i16::from_le_bytes(pair.map(i8::cast_unsigned));
    (codes.as_chunks().0.iter().map(word).collect(), scale)
}

/// A query, prepared for a scan of rounded vectors.
pub(super) struct Estimator<'a> {
    probe: &'a Probe<'a>,
    /// The query's values as integers, for the low bytes of words.
    low_weights: Vec<i16>,
    /// The negated integers for the high bytes.
    high_weights: Vec<i16>,
    /// The inner product with the query for which a sum of 1 stands, at a step of 1.
    unit: f64,
    /// The half-width of the bounds of an inner product, at a step of 1.
    margin: f64,
}

impl<'a> Estimator<'a> {
    /// `code_length` is the greatest of all vectors that are scanned. It sets the precision, so it
    /// must be the same on all nodes.
    pub(super) fn new(probe: &'a Probe<'a>, code_length: f32) -> Self {
        let length = f64::from(probe.length);
        let code_length = f64::from(code_length);
        let largest = probe.values.iter().fold(0.0, |max, it| it.abs().max(max));
        // An inner product is at most the product of the lengths. Rounding moves each weight by up
        // to a half, and each word's two products by less than 1. With room for both, no sum
        // overflows.
        let dim = probe.values.len() as f64;
        let rounding = dim.sqrt() / 2.0 * code_length / 256.0 + dim / 2.0;
        let max_sum = (MAX_ROUNDED_SUM - rounding).clamp(1.0, MAX_SUM);
        let unit = (length * code_length / max_sum).max(256.0 * f64::from(largest) / MAX_SUM);
        let weight = |at: usize| {
            let value = probe.values.get(at).copied().unwrap_or_default();
            (256.0 * f64::from(value) / unit).round() as i16
        };
        // Three things are rounded: the codes, each product, and the weights.
        let in_sums = dim + code_length * code_length / 65_536.0;
        let variance = ROUNDING_VARIANCE * (length * length + unit * unit * in_sums);
        let words = 0..width(probe.values.len());
        Self {
            probe,
            low_weights: words.clone().map(|at| weight(2 * at)).collect(),
            high_weights: words.map(|at| -weight(2 * at + 1)).collect(),
            unit,
            margin: DEVIATIONS * variance.sqrt(),
        }
    }

    /// The sums of weight × code / 256. The loop has the form that compilers turn into `pmulhw`,
    /// which every x86-64 has; wider sums take three times as long.
    #[inline(never)]
    pub(super) fn sums(&self, [a, b, c, d]: [&[i16]; STREAMS]) -> [i16; STREAMS] {
        let width = self.low_weights.len();
        let low = &self.low_weights[..width];
        let high = &self.high_weights[..width];
        let vectors = [&a[..width], &b[..width], &c[..width], &d[..width]];
        let product = |x: i16, y: i16| ((i32::from(x) * i32::from(y)) >> 16) as i16;
        let mut sums = [0_i16; STREAMS];
        for at in 0..width {
            for (sum, words) in sums.iter_mut().zip(vectors) {
                // Each product is rounded down. Subtracting every second one cancels that bias.
                *sum = sum
                    .wrapping_add(product(words[at] << 8, low[at]))
                    .wrapping_sub(product(words[at] & !0xff, high[at]));
            }
        }
        sums
    }

    /// The bounds for a vector, given its result of [`Self::sums`] and its exact `length`. They are
    /// not finite if the distance is undefined.
    #[inline(always)]
    pub(super) fn bounds(&self, sum: i16, words: &[i16], scale: Scale, length: f32) -> Bounds {
        let step = f64::from(scale.step);
        let length = f64::from(length);
        let (base, factor) = match self.probe.metric {
            Metric::Cosine => (0.0, step / (length * f64::from(self.probe.length))),
            Metric::Dot => (0.0, step),
            Metric::Euclidean | Metric::EuclideanSquared => (length * length, 2.0 * step),
            Metric::Manhattan => return self.manhattan(words, scale.step),
        };
        let product = f64::from(sum) * self.unit;
        Bounds {
            least: base - factor * (product + self.margin),
            most: base - factor * (product - self.margin),
        }
    }

    fn manhattan(&self, words: &[i16], step: f32) -> Bounds {
        let query = self.probe.values;
        let codes: Vec<[u8; 2]> = words.iter().map(|word| word.to_le_bytes()).collect();
        let term = |value: f32, code: u8| (value - f32::from(code.cast_signed()) * step).abs();
        let distance = f64::from(sum(query, &codes.as_flattened()[..query.len()], term));
        let margin = DEVIATIONS * f64::from(step) * (ROUNDING_VARIANCE * query.len() as f64).sqrt();
        Bounds {
            least: distance - margin,
            most: distance + margin,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_sum_of_a_long_vector_with_itself_does_not_wrap() {
        for dim in (200..=16_000).step_by(200) {
            let values = vec![1.0_f32; dim];
            let (words, scale) = round(&values);
            let probe = Probe::new(&values, Metric::Dot);
            let estimator = Estimator::new(&probe, scale.code_length);
            let sums = estimator.sums([words.as_slice(); STREAMS]);
            assert!(sums[0] > 0, "{dim}: {sums:?}");
        }
    }
}
