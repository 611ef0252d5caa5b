//! Sets of chunks, as bitmaps over *blocks* of consecutive ids. Vectors and metadata are held in
//! the same blocks, so a filter costs a scan one bit for each row.

use std::collections::BTreeMap;

/// The number of ids of a block.
pub(super) const BLOCK_IDS: usize = 4096;

/// The block of a chunk's id, and the id's offset in that block.
pub(super) fn locate(chunk: i64) -> (i64, u16) {
    let size = BLOCK_IDS as i64;
    (chunk.div_euclid(size), chunk.rem_euclid(size) as u16)
}

/// The reverse of [`locate`].
pub(super) fn chunk_at(block: i64, offset: u16) -> i64 {
    block * BLOCK_IDS as i64 + i64::from(offset)
}

/// A set of offsets in a block.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Bitmap([u8; BLOCK_IDS / 8]);

impl Bitmap {
    pub(super) const EMPTY: Self = Self([0; _]);
    pub(super) const FULL: Self = Self([u8::MAX; _]);

    /// The offsets whose flag is 1. All other flags must be 0.
    pub(super) fn from_flags(flags: &[u8; BLOCK_IDS]) -> Self {
        // The product has the lowest bits of all eight bytes in its top byte.
        const GATHER: u64 = 0x0102_0408_1020_4080;
        let mut bitmap = Self::EMPTY;
        for (byte, flags) in bitmap.0.iter_mut().zip(flags.as_chunks().0) {
            *byte = (u64::from_le_bytes(*flags).wrapping_mul(GATHER) >> 56) as u8;
        }
        bitmap
    }

    pub(super) fn len(&self) -> usize {
        let words = self.0.as_chunks().0.iter().copied().map(u64::from_le_bytes);
        words.map(u64::count_ones).sum::<u32>() as usize
    }

    #[inline(always)]
    pub(super) fn contains(&self, offset: u16) -> bool {
        self.0[usize::from(offset) % BLOCK_IDS / 8] >> (offset % 8) & 1 == 1
    }
}

/// Chunks of one snapshot. The set may also have ids that no chunk has.
#[derive(Default)]
pub(crate) struct ChunkSet {
    pub(super) blocks: BTreeMap<i64, Box<Bitmap>>,
    /// Whether the set has all ids of the blocks that are not in `blocks`.
    pub(super) has_other_blocks: bool,
}

impl ChunkSet {
    /// The offsets that the set has in a block.
    pub(super) fn block(&self, block: i64) -> &Bitmap {
        match self.blocks.get(&block) {
            Some(bitmap) => bitmap,
            None if self.has_other_blocks => &Bitmap::FULL,
            None => &Bitmap::EMPTY,
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        !self.has_other_blocks && self.blocks.values().all(|bitmap| **bitmap == Bitmap::EMPTY)
    }

    pub(super) fn remove(&mut self, chunk: i64) {
        let (block, offset) = locate(chunk);
        let former = self.block(block).clone();
        let bitmap = self.blocks.entry(block).or_insert_with(|| Box::new(former));
        bitmap.0[usize::from(offset / 8)] &= !(1 << (offset % 8));
    }

    pub(super) fn contains(&self, chunk: i64) -> bool {
        let (block, offset) = locate(chunk);
        self.block(block).contains(offset)
    }
}

impl FromIterator<i64> for ChunkSet {
    fn from_iter<I: IntoIterator<Item = i64>>(chunks: I) -> Self {
        let mut set = Self::default();
        for (block, offset) in chunks.into_iter().map(locate) {
            let bitmap = set.blocks.entry(block);
            let bitmap = bitmap.or_insert_with(|| Box::new(Bitmap::EMPTY));
            bitmap.0[usize::from(offset / 8)] |= 1 << (offset % 8);
        }
        set
    }
}
