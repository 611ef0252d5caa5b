//! Rows as the server has sent them, for retrieval's ingest, which must tell text from bytes and
//! never index a value that was cut.

use data_encoding::HEXLOWER_PERMISSIVE;

/// One value of a raw row.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Cell {
    /// NULL.
    Null,
    /// The value in the text format of its protocol.
    Bytes(Vec<u8>),
    /// The value was dropped, because it would make its row larger than [`Page::MAX_BYTES`].
    TooLarge,
}

/// The type of a column, as far as comparing and decoding its values depends on it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ValueKind {
    /// A whole number.
    Integer,
    /// An exact number.
    Decimal,
    /// A number whose text may not be exact.
    Float,
    /// PostgreSQL's `t` and `f`.
    Boolean,
    /// A date and a time without a zone.
    Datetime,
    /// MySQL's `TIMESTAMP`: a moment in the session's zone. PostgreSQL's type of this name has no
    /// zone, and `key::Column` makes it a [`Self::Datetime`].
    Timestamp,
    /// PostgreSQL's `timestamptz`: a moment with its offset.
    TimestampTz,
    /// `CHAR(n)`, whose blanks at the end do not count.
    Padded,
    /// A JSON text.
    Json,
    /// MySQL's binary strings, and its vectors.
    Binary,
    /// PostgreSQL's `bytea`: `\x` and hexadecimal digits.
    Hex,
    /// MySQL's `BIT`: a big-endian number.
    Bits,
    /// MySQL's `ENUM` and `SET`, which sort by number but compare as text.
    Enumeration,
    /// Anything else.
    Text,
}

/// The rows of a result, or its first ones.
#[derive(Debug, Default)]
pub struct Page {
    /// The kind of each column.
    pub kinds: Vec<ValueKind>,
    /// The rows, each with all its columns.
    pub rows: Vec<Vec<Cell>>,
    /// Whether further rows were left unread. The connection can then run no further statement.
    pub is_cut: bool,
}

impl Page {
    /// The most bytes of a row. A page also ends once its rows have this many bytes together.
    pub const MAX_BYTES: usize = 4 << 20;
}

/// Builds a [`Page`] value by value.
#[derive(Default)]
pub(crate) struct PageBuilder {
    pub(crate) page: Page,
    row: Vec<Cell>,
    row_bytes: usize,
    bytes: usize,
}

impl PageBuilder {
    /// Begins a row. Returns false if the page is full.
    pub(crate) fn begin_row(&mut self) -> bool {
        self.page.is_cut = self.bytes >= Page::MAX_BYTES;
        !self.page.is_cut
    }

    pub(crate) fn wanted_bytes(&self) -> usize {
        Page::MAX_BYTES - self.row_bytes
    }

    /// Adds a value of `length` bytes that begins with `head`, to a row of `width` values.
    pub(crate) fn push(&mut self, head: &[u8], length: usize, width: usize) {
        self.bytes += head.len();
        if length > self.wanted_bytes() {
            return self.add(Cell::TooLarge, width);
        }
        self.row_bytes += length;
        self.add(Cell::Bytes(head.to_vec()), width);
    }

    pub(crate) fn add(&mut self, cell: Cell, width: usize) {
        self.row.push(cell);
        if self.row.len() == width {
            let row = std::mem::replace(&mut self.row, Vec::with_capacity(width));
            self.page.rows.push(row);
            self.row_bytes = 0;
        }
    }
}

/// Decodes the text of a `bytea`: `\x` and hexadecimal digits. The text may be cut within a byte.
pub fn from_hex(text: &[u8]) -> Vec<u8> {
    let (pairs, _) = text.get(2..).unwrap_or_default().as_chunks::<2>();
    HEXLOWER_PERMISSIVE
        .decode(pairs.as_flattened())
        .unwrap_or_default()
}
