//! Exact distances between vectors. Pure.

/// The number of separate partial sums. They let the compiler use vector instructions without
/// reordering additions, so the result is the same on every processor.
const LANES: usize = 16;

/// A distance between vectors. Less is nearer.
#[derive(Clone, Copy, PartialEq, Eq, Debug, serde::Serialize, serde::Deserialize)]
pub(crate) enum Metric {
    /// One minus the cosine of the angle. Undefined for a vector of length zero.
    Cosine,
    /// The length of the difference.
    Euclidean,
    /// The square of the Euclidean distance.
    EuclideanSquared,
    /// The negative inner product.
    Dot,
    /// The sum of the absolute differences.
    Manhattan,
}

/// A vector to which distances are measured.
pub(super) struct Probe<'a> {
    pub(super) values: &'a [f32],
    pub(super) length: f32,
    pub(super) metric: Metric,
}

/// The sum of `term` over the pairs of values, in a fixed order.
#[inline(always)]
pub(super) fn sum<T: Copy>(query: &[f32], values: &[T], term: impl Fn(f32, T) -> f32) -> f32 {
    let (query_blocks, query_rest) = query.as_chunks::<LANES>();
    let (blocks, rest) = values.as_chunks::<LANES>();
    let mut sums = [0.0; LANES];
    for (query, values) in query_blocks.iter().zip(blocks) {
        for lane in 0..LANES {
            sums[lane] += term(query[lane], values[lane]);
        }
    }
    let rest = query_rest.iter().zip(rest).map(|(&q, &v)| term(q, v));
    sums.into_iter().chain(rest).sum()
}

pub(super) fn length(values: &[f32]) -> f32 {
    sum(values, values, |a, b| a * b).sqrt()
}

impl<'a> Probe<'a> {
    pub(super) fn new(values: &'a [f32], metric: Metric) -> Self {
        Self {
            values,
            length: length(values),
            metric,
        }
    }

    /// The distance to the vector `values` of this `length`; `None` if it is undefined.
    pub(super) fn distance(&self, values: &[f32], length: f32) -> Option<f64> {
        let query = self.values;
        let product = || f64::from(sum(query, values, |q, v| q * v));
        let squares = || f64::from(sum(query, values, |q, v| (q - v) * (q - v)));
        let distance = match self.metric {
            Metric::Cosine => {
                1.0 - (product() / (f64::from(self.length) * f64::from(length))).clamp(-1.0, 1.0)
            }
            Metric::Euclidean => squares().sqrt(),
            Metric::EuclideanSquared => squares(),
            Metric::Dot => -product(),
            Metric::Manhattan => sum(query, values, |q, v| (q - v).abs()).into(),
        };
        // Adding zero turns -0.0 into 0.0, which would otherwise sort apart.
        distance.is_finite().then_some(distance + 0.0)
    }
}

/// The cosine distance of two vectors; `None` if their dimensions differ or one has length zero.
pub fn cosine_distance(first: &[f32], second: Vec<f32>) -> Option<f64> {
    let is_comparable = first.len() == second.len();
    let distance = Probe::new(first, Metric::Cosine).distance(&second, length(&second));
    distance.filter(|_| is_comparable)
}
