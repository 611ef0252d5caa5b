//! Rows as the server has sent them, for ingest: it must tell text from bytes, and never work on a
//! value that was cut.

use super::rows::{Encoding, Field};

/// A value.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Cell {
    /// NULL.
    Null,
    /// In the text format of its protocol.
    Bytes(Vec<u8>),
    /// It would have made its row larger than the limit.
    TooLarge,
}

/// What a column's values are, as far as comparing and decoding them goes.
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

impl ValueKind {
    pub(super) fn of(field: &Field) -> Self {
        match (field.encoding, field.type_name.as_str()) {
            (Encoding::Integer, _) => Self::Integer,
            (Encoding::Float, _) => Self::Float,
            (Encoding::Boolean, _) => Self::Boolean,
            (Encoding::Json, _) => Self::Json,
            (Encoding::Binary | Encoding::Vector, _) => Self::Binary,
            (Encoding::Hex, _) => Self::Hex,
            (Encoding::Bits, _) => Self::Bits,
            (Encoding::Text, "decimal" | "numeric") => Self::Decimal,
            (Encoding::Text, "datetime") => Self::Datetime,
            (Encoding::Text, "timestamp") => Self::Timestamp,
            (Encoding::Text, "timestamptz") => Self::TimestampTz,
            (Encoding::Text, "char") => Self::Padded,
            (Encoding::Text, "enum" | "set") => Self::Enumeration,
            (Encoding::Text, _) => Self::Text,
        }
    }
}

/// The rows of a result, or its first ones.
#[derive(Debug, Default)]
pub struct Page {
    /// One for each column.
    pub kinds: Vec<ValueKind>,
    /// Each is whole.
    pub rows: Vec<Vec<Cell>>,
    /// Whether further rows were left unread. The connection is then of no more use.
    pub is_cut: bool,
}

impl Page {
    /// The most bytes of a row. No further row is read once a page has as many.
    pub const MAX_BYTES: usize = 4 << 20;
}

/// Builds a [`Page`] value by value.
#[derive(Default)]
pub(super) struct PageBuilder {
    pub(super) page: Page,
    row: Vec<Cell>,
    row_bytes: usize,
    bytes: usize,
}

impl PageBuilder {
    /// Notes that a row comes, and says whether it is wanted.
    pub(super) fn begin_row(&mut self) -> bool {
        self.page.is_cut = self.bytes >= Page::MAX_BYTES;
        !self.page.is_cut
    }

    pub(super) fn wanted_bytes(&self) -> usize {
        Page::MAX_BYTES - self.row_bytes
    }

    /// Adds a value of `length` bytes that begins with `head`, to a row of `width` values.
    pub(super) fn push(&mut self, head: &[u8], length: usize, width: usize) {
        self.bytes += head.len();
        if length > self.wanted_bytes() {
            return self.add(Cell::TooLarge, width);
        }
        self.row_bytes += length;
        self.add(Cell::Bytes(head.to_vec()), width);
    }

    pub(super) fn add(&mut self, cell: Cell, width: usize) {
        self.row.push(cell);
        if self.row.len() == width {
            let row = std::mem::replace(&mut self.row, Vec::with_capacity(width));
            self.page.rows.push(row);
            self.row_bytes = 0;
        }
    }
}
