//! The active model's vectors in memory, and the scan over them.

use std::collections::{BTreeMap, BTreeSet};

use rusqlite::{Connection, params};

use super::chunk_set::{BLOCK_IDS, Bitmap, chunk_at, locate};
use super::distance::{Probe, length};
use super::rounded::{self, Bounds, Estimator, STREAMS, Scale};
use super::shortlist::{Entry, Shortlist};
use super::{ChunkSet, Error, blob};
use crate::batch::Model;
use crate::vector::floats;

/// Chunks with their vectors of the model `?1`.
const EMBEDDED: &str = "SELECT chunks.id, document, vector FROM chunks CROSS JOIN vectors
    ON model = ?1 AND vectors.text_hash = chunks.text_hash AND length(vector) > 0";

/// If a filter admits one in this many rounded rows, all are scanned and the filter is applied to
/// the near ones. Skipping rows defeats the processor's prefetching, and costs more than it saves.
const DENSE_SHARE: usize = 8;

/// The vectors of all chunks that have a vector.
#[derive(Default)]
pub(super) struct Matrix {
    model: Option<Model>,
    flat_max_bytes: u64,
    /// Whether vectors are held with 8 bits a value. This depends only on the number of rows, so
    /// that all nodes agree.
    is_rounded: bool,
    blocks: BTreeMap<i64, Block>,
}

/// The vectors of a block of chunk ids, in no particular order. A row's position is its *slot*.
#[derive(Default)]
pub(super) struct Block {
    number: i64,
    offsets: Vec<u16>,
    documents: Vec<i64>,
    lengths: Vec<f32>,
    /// The values of all rows, unless the matrix is rounded.
    values: Vec<f32>,
    /// The words of all rows, if the matrix is rounded.
    words: Vec<i16>,
    /// The scale of each row, if the matrix is rounded.
    scales: Vec<Scale>,
    /// The greatest `code_length` in `scales`.
    code_length: f32,
}

/// The vector of a chunk, as the file has it.
pub(super) struct Row {
    pub(super) chunk: i64,
    pub(super) document: i64,
    pub(super) values: Vec<f32>,
}

/// The change that a batch makes to a matrix. The change is prepared while searches continue.
pub(super) enum Change {
    Whole(Matrix),
    Rows { removed: ChunkSet, added: Matrix },
}

/// The part of a block's column that belongs to a slot.
#[inline(always)]
fn part<T>(column: &[T], width: usize, slot: usize) -> &[T] {
    &column[slot * width..][..width]
}

/// Appends a row to a column. A column grows by a quarter and never beyond a whole block, because
/// spare room counts towards `genai-memory_mb`.
fn append<T: Copy>(column: &mut Vec<T>, row: &[T]) {
    if column.capacity() - column.len() < row.len() {
        let rows = column.len() / row.len();
        column.reserve_exact((rows / 4).min(BLOCK_IDS - rows).max(1) * row.len());
    }
    column.extend_from_slice(row);
}

/// Moves the last of a column's `rows` rows into `slot`.
fn swap_remove<T: Copy>(column: &mut Vec<T>, rows: usize, slot: usize) {
    let width = column.len() / rows;
    let last = column.len() - width;
    column.copy_within(last.., slot * width);
    column.truncate(last);
    if column.len() < column.capacity() / 4 * 3 {
        column.shrink_to_fit();
    }
}

impl Block {
    pub(super) fn chunk(&self, slot: usize) -> i64 {
        chunk_at(self.number, self.offsets[slot])
    }

    pub(super) fn document(&self, slot: usize) -> i64 {
        self.documents[slot]
    }

    fn push(&mut self, offset: u16, row: &Row, is_rounded: bool) {
        self.offsets.push(offset);
        self.documents.push(row.document);
        self.lengths.push(length(&row.values));
        if is_rounded {
            let (words, scale) = rounded::round(&row.values);
            append(&mut self.words, &words);
            self.scales.push(scale);
            self.code_length = self.code_length.max(scale.code_length);
        } else {
            append(&mut self.values, &row.values);
        }
    }

    fn extend(&mut self, other: &Self) {
        let rows = other.offsets.len();
        for slot in 0..rows {
            append(
                &mut self.values,
                part(&other.values, other.values.len() / rows, slot),
            );
            append(
                &mut self.words,
                part(&other.words, other.words.len() / rows, slot),
            );
        }
        self.offsets.extend(&other.offsets);
        self.documents.extend(&other.documents);
        self.lengths.extend(&other.lengths);
        self.scales.extend(&other.scales);
        self.code_length = self.code_length.max(other.code_length);
    }

    fn remove(&mut self, gone: &Bitmap) {
        for slot in self.slots(gone).into_iter().rev() {
            let rows = self.offsets.len();
            swap_remove(&mut self.offsets, rows, slot);
            swap_remove(&mut self.documents, rows, slot);
            swap_remove(&mut self.lengths, rows, slot);
            swap_remove(&mut self.values, rows, slot);
            swap_remove(&mut self.words, rows, slot);
            swap_remove(&mut self.scales, rows, slot);
        }
        let code_lengths = self.scales.iter().map(|scale| scale.code_length);
        self.code_length = code_lengths.fold(0.0, f32::max);
    }

    /// The slots of the rows with these offsets, ascending.
    fn slots(&self, offsets: &Bitmap) -> Vec<usize> {
        if *offsets == Bitmap::FULL {
            return (0..self.offsets.len()).collect();
        }
        // No branch, since a processor cannot predict a filter that admits half of the rows.
        let mut slots = vec![0; self.offsets.len()];
        let mut count = 0;
        for (slot, offset) in self.offsets.iter().enumerate() {
            slots[count] = slot;
            count += usize::from(offsets.contains(*offset));
        }
        slots.truncate(count);
        slots
    }

    /// Reports the distance of each of `slots`, in a matrix that is not rounded.
    pub(super) fn measure(
        &self,
        probe: &Probe<'_>,
        slots: &[usize],
        mut found: impl FnMut(usize, f64),
    ) {
        for &slot in slots {
            let values = part(&self.values, probe.values.len(), slot);
            if let Some(distance) = probe.distance(values, self.lengths[slot]) {
                found(slot, distance);
            }
        }
    }

    /// Adds the rows with these `offsets` to `list`, in a rounded matrix. `entry` gets a chunk, its
    /// document and its cost.
    pub(super) fn estimate(
        &self,
        estimator: &Estimator<'_>,
        offsets: &Bitmap,
        list: &mut Shortlist,
        entry: impl Fn(i64, i64, Bounds) -> Entry,
    ) {
        let is_dense = offsets.len() * DENSE_SHARE >= self.offsets.len();
        let slots = self.slots(if is_dense { &Bitmap::FULL } else { offsets });
        let width = self.words.len() / self.offsets.len();
        let words = |slot| part(&self.words, width, slot);
        let mut report = |slot: usize, sum| {
            let scale = self.scales[slot];
            let length = self.lengths[slot];
            let cost = estimator.bounds(sum, words(slot), scale, length);
            if list.wants(cost) && offsets.contains(self.offsets[slot]) {
                list.add(entry(self.chunk(slot), self.document(slot), cost));
            }
        };
        let stride = slots.len() / STREAMS;
        for at in 0..stride {
            let group: [_; STREAMS] = std::array::from_fn(|stream| slots[stream * stride + at]);
            let sums = estimator.sums(std::array::from_fn(|stream| words(group[stream])));
            for (slot, sum) in group.into_iter().zip(sums) {
                report(slot, sum);
            }
        }
        for &slot in &slots[stride * STREAMS..] {
            report(slot, estimator.sums([words(slot); STREAMS])[0]);
        }
    }
}

fn exceeds(rows: u64, model: &Model, flat_max_bytes: u64) -> bool {
    rows * u64::from(model.dim) * size_of::<f32>() as u64 > flat_max_bytes
}

/// Decodes a row of [`EMBEDDED`].
fn read_row(row: &rusqlite::Row<'_>, model: &Model) -> Result<Row, Error> {
    let values = floats(blob(row, 2)?);
    if values.len() != model.dim as usize {
        return Err(Error::Damaged("a vector has the wrong length".into()));
    }
    Ok(Row {
        chunk: row.get(0)?,
        document: row.get(1)?,
        values,
    })
}

/// Reads the vectors of those of `chunks` that have one.
pub(super) fn read_rows(
    connection: &Connection,
    model: &Model,
    chunks: impl IntoIterator<Item = i64>,
    mut found: impl FnMut(Row),
) -> Result<(), Error> {
    let mut statement = connection.prepare_cached(&format!("{EMBEDDED} WHERE chunks.id = ?2"))?;
    for chunk in chunks {
        if let Some(row) = statement.query(params![model.id, chunk])?.next()? {
            found(read_row(row, model)?);
        }
    }
    Ok(())
}

impl Matrix {
    /// Reads all vectors of `model` from a file with this number of `chunks`.
    pub(super) fn load(
        connection: &Connection,
        model: Option<&Model>,
        chunks: u64,
        flat_max_bytes: u64,
    ) -> Result<Self, Error> {
        let mut matrix = Self {
            model: model.cloned(),
            flat_max_bytes,
            ..Self::default()
        };
        let Some(model) = model else {
            return Ok(matrix);
        };
        // Counting the vectors first would take as long as reading them, and most chunks have one.
        matrix.is_rounded = exceeds(chunks, model, flat_max_bytes);
        // Reading in the order of chunk ids follows the file, and is far faster than the order of
        // hashes.
        let mut statement = connection.prepare(&format!("{EMBEDDED} ORDER BY chunks.id"))?;
        let mut rows = statement.query([&model.id])?;
        while let Some(row) = rows.next()? {
            matrix.push(&read_row(row, model)?);
        }
        let vectors = matrix.len();
        if exceeds(vectors, model, flat_max_bytes) != matrix.is_rounded {
            drop(matrix);
            return Self::load(connection, Some(model), vectors, flat_max_bytes);
        }
        Ok(matrix)
    }

    fn push(&mut self, row: &Row) {
        let (number, offset) = locate(row.chunk);
        let block = self.blocks.entry(number).or_insert_with(|| Block {
            number,
            ..Block::default()
        });
        block.push(offset, row, self.is_rounded);
    }

    /// Prepares to drop the chunks `removed`, and to read the vectors of `added` anew; `None` if
    /// the whole matrix must be loaded instead.
    pub(super) fn follow(
        &self,
        connection: &Connection,
        model: Option<&Model>,
        removed: ChunkSet,
        added: &BTreeSet<i64>,
    ) -> Result<Option<Change>, Error> {
        let Some(model) = model.filter(|_| model == self.model.as_ref()) else {
            return Ok(None);
        };
        let chunks = added.iter().copied();
        let mut added = Self {
            is_rounded: self.is_rounded,
            ..Self::default()
        };
        let mut count: u64 = 0;
        read_rows(connection, model, chunks, |row| {
            count += 1;
            // One vector can belong to any number of chunks. Floats beyond the threshold would
            // only fill the memory, since the matrix is then loaded anew.
            if self.is_rounded || !exceeds(count, model, self.flat_max_bytes) {
                added.push(&row);
            }
        })?;
        let gone = self.select(Some(&removed)).map(|(_, slots)| slots.len());
        let rows = self.len() - gone.sum::<usize>() as u64 + count;
        let is_same_kind = exceeds(rows, model, self.flat_max_bytes) == self.is_rounded;
        Ok(is_same_kind.then_some(Change::Rows { removed, added }))
    }

    pub(super) fn change(&mut self, change: Change) {
        let (removed, added) = match change {
            Change::Whole(matrix) => return *self = matrix,
            Change::Rows { removed, added } => (removed, added),
        };
        for (number, gone) in &removed.blocks {
            if let Some(block) = self.blocks.get_mut(number) {
                block.remove(gone);
                if block.offsets.is_empty() {
                    self.blocks.remove(number);
                }
            }
        }
        for (number, added) in added.blocks {
            match self.blocks.get_mut(&number) {
                Some(block) => block.extend(&added),
                None => drop(self.blocks.insert(number, added)),
            }
        }
    }

    /// The blocks, each with the offsets that `among` has in it. `None` has all.
    pub(super) fn blocks<'a>(
        &'a self,
        among: Option<&'a ChunkSet>,
    ) -> impl Iterator<Item = (&'a Block, &'a Bitmap)> {
        self.blocks.iter().filter_map(move |(number, block)| {
            let offsets = among.map_or(&Bitmap::FULL, |set| set.block(*number));
            (*offsets != Bitmap::EMPTY).then_some((block, offsets))
        })
    }

    /// The blocks, each with the slots of its chunks that are in `among`.
    pub(super) fn select<'a>(
        &'a self,
        among: Option<&'a ChunkSet>,
    ) -> impl Iterator<Item = (&'a Block, Vec<usize>)> {
        let blocks = self.blocks(among);
        blocks.map(|(block, offsets)| (block, block.slots(offsets)))
    }

    /// Prepares a query for [`Block::estimate`].
    pub(super) fn estimator<'a>(&self, probe: &'a Probe<'a>) -> Estimator<'a> {
        let code_lengths = self.blocks.values().map(|block| block.code_length);
        Estimator::new(probe, code_lengths.fold(0.0, f32::max))
    }

    /// The number of vectors.
    pub(super) fn len(&self) -> u64 {
        let rows = self.blocks.values().map(|block| block.offsets.len());
        rows.sum::<usize>() as u64
    }

    pub(super) fn is_rounded(&self) -> bool {
        self.is_rounded
    }

    pub(super) fn flat_max_bytes(&self) -> u64 {
        self.flat_max_bytes
    }
}
