//! The active model's vectors in memory, and the distances between vectors.

use std::collections::{BTreeSet, HashMap};

use rusqlite::{Connection, params};

use super::{Error, all, blob, count};
use crate::batch::Model;
use crate::vector::floats;

/// The number of separate partial sums. They let the compiler use vector instructions without
/// reordering additions, so the result is the same on every processor.
const LANES: usize = 16;
/// Chunks with their vectors of the model `?1`.
const EMBEDDED: &str = "FROM chunks CROSS JOIN vectors
    ON model = ?1 AND vectors.text_hash = chunks.text_hash AND length(vector) > 0";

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

/// A vector and its length.
pub(super) struct Point {
    values: Values,
    length: f32,
}

enum Values {
    Exact(Box<[f32]>),
    /// 8-bit values, each a multiple of the step in the second field.
    Rounded(Box<[i8]>, f32),
}

/// A vector to which distances are measured.
pub(super) struct Probe<'a> {
    values: &'a [f32],
    length: f32,
    metric: Metric,
}

/// The vector of a chunk.
pub(super) struct Row {
    pub(super) chunk: i64,
    pub(super) document: i64,
    pub(super) point: Point,
}

/// The vectors of all chunks that have a vector, in no particular order.
pub(super) struct Matrix {
    model: Option<Model>,
    flat_max_bytes: u64,
    /// Whether vectors are held with 8 bits a value. This depends only on the number of rows, so
    /// that all nodes agree.
    is_rounded: bool,
    rows: Vec<Row>,
    /// The position of each chunk in `rows`.
    slots: HashMap<i64, usize>,
}

/// The change that a batch makes to a matrix. The change is prepared while searches continue.
pub(super) enum Change {
    Whole(Matrix),
    Rows {
        removed: BTreeSet<i64>,
        added: Vec<Row>,
    },
}

#[inline(always)]
fn sum<T: Copy>(query: &[f32], values: &[T], term: impl Fn(f32, T) -> f32) -> f32 {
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

fn length(values: &[f32]) -> f32 {
    sum(values, values, |a, b| a * b).sqrt()
}

impl Point {
    pub(super) fn exact(values: Vec<f32>) -> Self {
        Self {
            length: length(&values),
            values: Values::Exact(values.into()),
        }
    }

    fn rounded(values: &[f32]) -> Self {
        let largest = values.iter().fold(0.0, |max, value| value.abs().max(max));
        let step = largest / f32::from(i8::MAX);
        let steps = values.iter().map(|value| (value / step).round() as i8);
        Self {
            length: length(values),
            values: Values::Rounded(steps.collect(), step),
        }
    }
}

impl<'a> Probe<'a> {
    pub(super) fn new(values: &'a [f32], metric: Metric) -> Self {
        Self {
            values,
            length: length(values),
            metric,
        }
    }

    /// The distance to `point`; `None` if it is undefined.
    pub(super) fn distance(&self, point: &Point) -> Option<f64> {
        let distance = match &point.values {
            Values::Exact(values) => self.measure(values, point.length, |value| value),
            Values::Rounded(values, step) => {
                self.measure(values, point.length, |value| f32::from(value) * step)
            }
        };
        // Adding zero turns -0.0 into 0.0, which would otherwise sort apart.
        distance.is_finite().then_some(distance + 0.0)
    }

    #[inline(always)]
    fn measure<T: Copy>(&self, values: &[T], length: f32, float: impl Fn(T) -> f32) -> f64 {
        let query = self.values;
        let product = || f64::from(sum(query, values, |q, v| q * float(v)));
        let square = |difference: f32| difference * difference;
        let squares = || f64::from(sum(query, values, |q, v| square(q - float(v))));
        match self.metric {
            Metric::Cosine => {
                1.0 - (product() / (f64::from(self.length) * f64::from(length))).clamp(-1.0, 1.0)
            }
            Metric::Euclidean => squares().sqrt(),
            Metric::EuclideanSquared => squares(),
            Metric::Dot => -product(),
            Metric::Manhattan => sum(query, values, |q, v| (q - float(v)).abs()).into(),
        }
    }
}

/// The cosine distance of two vectors; `None` if their dimensions differ or one has length zero.
pub fn cosine_distance(first: &[f32], second: Vec<f32>) -> Option<f64> {
    let is_comparable = first.len() == second.len();
    let distance = Probe::new(first, Metric::Cosine).distance(&Point::exact(second));
    distance.filter(|_| is_comparable)
}

fn exceeds(rows: u64, model: &Model, flat_max_bytes: u64) -> bool {
    rows * u64::from(model.dim) * size_of::<f32>() as u64 > flat_max_bytes
}

/// Reads a row of chunk id, document id and vector.
fn read_row(row: &rusqlite::Row<'_>, model: &Model, is_rounded: bool) -> Result<Row, Error> {
    let values = floats(blob(row, 2)?);
    if values.len() != model.dim as usize {
        return Err(Error::Damaged("a vector has the wrong length".into()));
    }
    Ok(Row {
        chunk: row.get(0)?,
        document: row.get(1)?,
        point: match is_rounded {
            true => Point::rounded(&values),
            false => Point::exact(values),
        },
    })
}

/// Reads the vectors of those of `chunks` that have one.
pub(super) fn read_rows(
    connection: &Connection,
    model: &Model,
    chunks: impl IntoIterator<Item = i64>,
    is_rounded: bool,
) -> Result<Vec<Row>, Error> {
    let sql = format!("SELECT chunks.id, document, vector {EMBEDDED} WHERE chunks.id = ?2");
    let mut rows = Vec::new();
    for chunk in chunks {
        let read = |row: &rusqlite::Row<'_>| read_row(row, model, is_rounded);
        rows.extend(all(connection, &sql, params![model.id, chunk], read)?);
    }
    Ok(rows)
}

impl Matrix {
    pub(super) fn load(
        connection: &Connection,
        model: Option<&Model>,
        flat_max_bytes: u64,
    ) -> Result<Self, Error> {
        let (mut rows, mut is_rounded) = (Vec::new(), false);
        if let Some(model) = model {
            let sql = format!("SELECT count(*) {EMBEDDED}");
            is_rounded = exceeds(count(connection, &sql, [&model.id])?, model, flat_max_bytes);
            // Reading in the order of chunk ids follows the file, and is far faster than the order
            // of hashes.
            let sql = format!("SELECT chunks.id, document, vector {EMBEDDED} ORDER BY chunks.id");
            let read = |row: &rusqlite::Row<'_>| read_row(row, model, is_rounded);
            rows = all(connection, &sql, [&model.id], read)?;
        }
        let numbered = rows.iter().enumerate();
        Ok(Self {
            model: model.cloned(),
            flat_max_bytes,
            is_rounded,
            slots: numbered.map(|(slot, row)| (row.chunk, slot)).collect(),
            rows,
        })
    }

    /// Prepares to replace all vectors with those in the file.
    pub(super) fn reload(
        &self,
        connection: &Connection,
        model: Option<&Model>,
    ) -> Result<Change, Error> {
        Self::load(connection, model, self.flat_max_bytes).map(Change::Whole)
    }

    /// Prepares to drop the chunks `removed`, and to read the vectors of `added` anew.
    pub(super) fn follow(
        &self,
        connection: &Connection,
        model: Option<&Model>,
        removed: BTreeSet<i64>,
        added: &BTreeSet<i64>,
    ) -> Result<Change, Error> {
        let Some(kept) = model.filter(|_| model == self.model.as_ref()) else {
            return self.reload(connection, model);
        };
        let added = read_rows(connection, kept, added.iter().copied(), self.is_rounded)?;
        let gone = removed.iter().filter(|id| self.slots.contains_key(id));
        let rows = self.rows.len() - gone.count() + added.len();
        if exceeds(rows as u64, kept, self.flat_max_bytes) != self.is_rounded {
            return self.reload(connection, model);
        }
        Ok(Change::Rows { removed, added })
    }

    pub(super) fn change(&mut self, change: Change) {
        let (removed, added) = match change {
            Change::Whole(matrix) => return *self = matrix,
            Change::Rows { removed, added } => (removed, added),
        };
        for chunk in removed {
            if let Some(slot) = self.slots.remove(&chunk) {
                self.rows.swap_remove(slot);
                if let Some(moved) = self.rows.get(slot) {
                    self.slots.insert(moved.chunk, slot);
                }
            }
        }
        for row in added {
            self.slots.insert(row.chunk, self.rows.len());
            self.rows.push(row);
        }
    }

    pub(super) fn rows(&self) -> &[Row] {
        &self.rows
    }

    pub(super) fn is_rounded(&self) -> bool {
        self.is_rounded
    }

    pub(super) fn flat_max_bytes(&self) -> u64 {
        self.flat_max_bytes
    }
}
