//! A result as JSON values, collected within limits on rows, bytes and the size of a value.

use std::collections::BTreeSet;

use quorumsql_ai_tool::ToolError;
use serde_json::{Value, json};

use crate::raw::{Cell, Page, PageBuilder, ValueKind, from_hex};
use crate::value::{SUMMARY_BYTES, binary_in_base64, binary_summary, bits_text, encode};

/// Most columns of a result.
const MAX_COLUMNS: usize = 512;

/// Most values of a result. Each takes 32 bytes of memory, however short its JSON is.
const MAX_VALUES: usize = 1_000_000;

/// How many numbers of a vector its summary shows.
const SUMMARY_NUMBERS: usize = 4;

/// The longest text of a pgvector value: 16,000 numbers, each with an index in a `sparsevec`.
const MAX_VECTOR_TEXT_BYTES: usize = 512 << 10;

/// Most warnings that a result repeats.
pub(crate) const MAX_WARNINGS: usize = 5;

/// The limits of a result, and the form of its values.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ResultOptions {
    /// The most rows.
    pub max_rows: usize,
    /// The most bytes of the rows' JSON.
    pub max_bytes: usize,
    /// The most bytes of one value. A longer value is cut.
    pub max_cell_bytes: usize,
    /// Returns every value as a string, whatever its type.
    pub all_text: bool,
    /// Returns binary values whole, in base64, instead of a summary.
    pub base64: bool,
    /// Returns vectors whole instead of a summary.
    pub full_vectors: bool,
    /// Parses the values of JSON columns instead of returning them as strings.
    pub parse_json: bool,
    /// Keeps `max_rows` from the server. MySQL would apply it to the query of an EXPLAIN, and show
    /// the plan of a query with that LIMIT.
    pub is_explain: bool,
}

/// How the bytes of a column's values become JSON.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Encoding {
    Text,
    Integer,
    Float,
    /// PostgreSQL's `t` and `f`.
    Boolean,
    Json,
    Binary,
    /// PostgreSQL's `bytea`: `\x` and hexadecimal digits.
    Hex,
    /// MySQL's `BIT`: a big-endian number.
    Bits,
    /// MySQL's `VECTOR`: little-endian floats.
    Vector,
    /// pgvector's `vector` and `halfvec`, as `[1,2]`, and its `sparsevec`, as `{1:2,5:3}/9`.
    VectorText,
}

/// A column of a result.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Field {
    /// The column's name.
    pub name: String,
    /// The server's name of the column's type.
    pub type_name: String,
    pub(crate) encoding: Encoding,
}

impl Field {
    /// How the column's values are compared and decoded.
    pub fn value_kind(&self) -> ValueKind {
        match (self.encoding, self.type_name.as_str()) {
            (Encoding::Integer, _) => ValueKind::Integer,
            (Encoding::Float, _) => ValueKind::Float,
            (Encoding::Boolean, _) => ValueKind::Boolean,
            (Encoding::Json, _) => ValueKind::Json,
            (Encoding::Binary | Encoding::Vector, _) => ValueKind::Binary,
            (Encoding::Hex, _) => ValueKind::Hex,
            (Encoding::Bits, _) => ValueKind::Bits,
            (Encoding::Text, "decimal" | "numeric") => ValueKind::Decimal,
            (Encoding::Text, "datetime") => ValueKind::Datetime,
            (Encoding::Text, "timestamp") => ValueKind::Timestamp,
            (Encoding::Text, "timestamptz") => ValueKind::TimestampTz,
            (Encoding::Text, "char") => ValueKind::Padded,
            (Encoding::Text, "enum" | "set") => ValueKind::Enumeration,
            (Encoding::Text | Encoding::VectorText, _) => ValueKind::Text,
        }
    }
}

/// The limit that has cut a result.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Truncation {
    /// The limit on rows.
    Rows,
    /// The limit on bytes, or on the number of values.
    Bytes,
}

/// The result of a statement.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct RowSet {
    /// The columns.
    pub fields: Vec<Field>,
    /// The rows, with one value for each column.
    pub rows: Vec<Vec<Value>>,
    /// Set if a limit has left rows unread.
    pub truncation: Option<Truncation>,
    /// The columns in which a value was cut.
    pub cut_columns: BTreeSet<usize>,
    /// The columns in which invalid UTF-8 was replaced.
    pub lossy_columns: BTreeSet<usize>,
    /// The server's first warnings or notices.
    pub warnings: Vec<String>,
    /// The number of parameters of a statement that was only described.
    pub parameters: u16,
}

/// Builds a [`RowSet`] value by value. It tells the reader how much of each value to keep, so that
/// neither a huge value nor a huge row is ever in memory.
pub(crate) struct Collector {
    result_options: ResultOptions,
    pub(crate) result: RowSet,
    row: Vec<Value>,
    bytes: usize,
    values: usize,
    /// If present, the values go to this page instead of `result`.
    page: Option<PageBuilder>,
}

impl Collector {
    pub(crate) fn new(result_options: ResultOptions) -> Self {
        Self {
            result_options,
            result: RowSet::default(),
            row: Vec::new(),
            bytes: 0,
            values: 0,
            page: None,
        }
    }

    /// A collector of raw values.
    pub(crate) fn for_page() -> Self {
        Self {
            page: Some(PageBuilder::default()),
            ..Self::new(ResultOptions::default())
        }
    }

    pub(crate) fn into_page(self) -> Page {
        Page {
            kinds: self.result.fields.iter().map(Field::value_kind).collect(),
            ..self.page.unwrap_or_default().page
        }
    }

    /// Adds a column, before the first row.
    pub(crate) fn add_field(&mut self, mut field: Field) -> Result<(), ToolError> {
        if self.result.fields.len() == MAX_COLUMNS {
            return Err(ToolError::limit_exceeded("columns", MAX_COLUMNS));
        }
        if self.result_options.all_text {
            field.encoding = Encoding::Text;
        }
        self.result.fields.push(field);
        Ok(())
    }

    /// Begins a row. Returns false if a limit has been reached.
    pub(crate) fn begin_row(&mut self) -> bool {
        if let Some(page) = &mut self.page {
            return page.begin_row();
        }
        if self.result.rows.len() >= self.result_options.max_rows {
            self.result.truncation.get_or_insert(Truncation::Rows);
        }
        self.result.truncation.is_none()
    }

    /// Whether the limit on bytes has been reached.
    pub(crate) fn is_full(&self) -> bool {
        self.result.truncation == Some(Truncation::Bytes)
    }

    /// How many bytes of the next value [`Self::push`] needs.
    pub(crate) fn wanted_bytes(&self) -> usize {
        if let Some(page) = &self.page {
            return page.wanted_bytes();
        }
        let cell = self.cell_bytes();
        let binary = if self.result_options.base64 {
            cell
        } else {
            SUMMARY_BYTES
        };
        match self.encoding() {
            Encoding::Text | Encoding::Json => cell,
            Encoding::Binary => binary,
            Encoding::Hex => 2 + 2 * binary,
            Encoding::Vector if self.result_options.full_vectors => cell,
            Encoding::VectorText => cell.max(MAX_VECTOR_TEXT_BYTES),
            // A number is never cut. The longest has 255 digits, with ZEROFILL.
            _ => 512,
        }
    }

    fn cell_bytes(&self) -> usize {
        let options = &self.result_options;
        options.max_cell_bytes.min(options.max_bytes)
    }

    /// Adds a NULL.
    pub(crate) fn push_null(&mut self) {
        match &mut self.page {
            Some(page) => page.add(Cell::Null, self.result.fields.len()),
            None => self.add(Value::Null),
        }
    }

    /// Adds a value of `length` bytes that begins with `head`.
    pub(crate) fn push(&mut self, head: &[u8], length: usize) {
        if let Some(page) = &mut self.page {
            return page.push(head, length, self.result.fields.len());
        }
        let is_cut = head.len() < length;
        let value = match self.encoding() {
            Encoding::Text => self.text(head, is_cut).into(),
            Encoding::Integer => encode(ValueKind::Integer, &String::from_utf8_lossy(head)),
            Encoding::Float => encode(ValueKind::Float, &String::from_utf8_lossy(head)),
            Encoding::Boolean => encode(ValueKind::Boolean, &String::from_utf8_lossy(head)),
            Encoding::Json => self.json(head, is_cut),
            Encoding::Binary => self.binary(head, length),
            Encoding::Hex => self.binary(&from_hex(head), length.saturating_sub(2) / 2),
            Encoding::Bits => encode(ValueKind::Bits, &bits_text(head)),
            Encoding::Vector => self.vector(head, length),
            Encoding::VectorText => self.vector_text(head),
        };
        self.add(value);
    }

    fn encoding(&self) -> Encoding {
        let field = self.result.fields.get(self.row.len());
        field.map_or(Encoding::Text, |field| field.encoding)
    }

    fn add(&mut self, value: Value) {
        // A comma or a bracket follows each value, and each row has two more.
        self.bytes += json_bytes(&value) + if self.row.is_empty() { 3 } else { 1 };
        self.values += 1;
        if self.bytes > self.result_options.max_bytes || self.values > MAX_VALUES {
            self.result.truncation = Some(Truncation::Bytes);
            return;
        }
        self.row.push(value);
        let width = self.result.fields.len();
        if self.row.len() == width {
            let row = std::mem::replace(&mut self.row, Vec::with_capacity(width));
            self.result.rows.push(row);
        }
    }

    fn text(&mut self, mut head: &[u8], is_cut: bool) -> String {
        if is_cut {
            self.result.cut_columns.insert(self.row.len());
            let rest = head
                .utf8_chunks()
                .last()
                .map_or(0, |last| last.invalid().len());
            head = &head[..head.len() - rest];
        }
        if std::str::from_utf8(head).is_err() {
            self.result.lossy_columns.insert(self.row.len());
        }
        String::from_utf8_lossy(head).into_owned()
    }

    fn json(&mut self, head: &[u8], is_cut: bool) -> Value {
        if self.result_options.parse_json && !is_cut {
            // An object of one short member takes some 600 bytes of memory.
            self.values += 2 * head.len();
            if self.values <= MAX_VALUES
                && let Ok(text) = std::str::from_utf8(head)
            {
                return encode(ValueKind::Json, text);
            }
        }
        self.text(head, is_cut).into()
    }

    fn binary(&mut self, head: &[u8], length: usize) -> Value {
        self.values += OBJECT_VALUES;
        if !self.result_options.base64 {
            return binary_summary(head, length);
        }
        if head.len() < length {
            self.result.cut_columns.insert(self.row.len());
        }
        binary_in_base64(head, length)
    }

    fn vector(&mut self, head: &[u8], length: usize) -> Value {
        let numbers = head.as_chunks::<4>().0.iter();
        let numbers =
            numbers.map(|bytes| encode(ValueKind::Float, &f32::from_le_bytes(*bytes).to_string()));
        if !self.result_options.full_vectors {
            self.values += OBJECT_VALUES;
            let head: Value = numbers.take(SUMMARY_NUMBERS).collect();
            return json!({"dim": length / 4, "head": head});
        }
        if head.len() < length {
            self.result.cut_columns.insert(self.row.len());
        }
        self.values += numbers.len();
        numbers.collect()
    }

    /// A dense vector takes the form of MySQL's. A whole sparse vector stays text, which is shorter
    /// than its zeros.
    fn vector_text(&mut self, text: &[u8]) -> Value {
        let is_full = self.result_options.full_vectors;
        let wanted = if is_full {
            self.cell_bytes()
        } else {
            usize::MAX
        };
        if let Some(floats) = dense_floats(text) {
            return self.vector(&floats[..wanted.min(floats.len())], floats.len());
        }
        if !is_full && let Some(summary) = sparse_summary(text) {
            self.values += OBJECT_VALUES;
            return summary;
        }
        let head = &text[..self.cell_bytes().min(text.len())];
        self.text(head, head.len() < text.len()).into()
    }
}

/// The little-endian floats of a text such as `[1,2]`.
fn dense_floats(text: &[u8]) -> Option<Vec<u8>> {
    let numbers = str::from_utf8(text)
        .ok()?
        .strip_prefix('[')?
        .strip_suffix(']')?;
    let mut floats = Vec::new();
    for number in numbers.split(',') {
        floats.extend(number.parse::<f32>().ok()?.to_le_bytes());
    }
    Some(floats)
}

/// The summary of a text such as `{1:2,5:3}/9`.
fn sparse_summary(text: &[u8]) -> Option<Value> {
    let (numbers, dim) = str::from_utf8(text).ok()?.split_once("}/")?;
    let dim: u32 = dim.parse().ok()?;
    Some(json!({"dim": dim, "nonzero": numbers.matches(':').count()}))
}

/// The memory of a small object, counted in values.
const OBJECT_VALUES: usize = 20;

/// The length of `value` as JSON.
pub fn json_bytes(value: &Value) -> usize {
    struct Counter(usize);
    impl std::io::Write for Counter {
        fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
            self.0 += bytes.len();
            Ok(bytes.len())
        }
        fn flush(&mut self) -> std::io::Result<()> {
            Ok(())
        }
    }
    let mut counter = Counter(0);
    // Neither the counter nor a `Value` can fail.
    let _ = serde_json::to_writer(&mut counter, value);
    counter.0
}

#[cfg(test)]
mod tests {
    use super::*;

    fn collect(encoding: Encoding, result_options: ResultOptions, values: &[&[u8]]) -> RowSet {
        let mut collector = Collector::new(result_options);
        let field = Field {
            name: "a".into(),
            type_name: String::new(),
            encoding,
        };
        collector.add_field(field).unwrap();
        for value in values {
            if collector.begin_row() {
                let kept = collector.wanted_bytes().min(value.len());
                collector.push(&value[..kept], value.len());
            }
        }
        collector.result
    }

    fn result_options() -> ResultOptions {
        ResultOptions {
            max_rows: 10,
            max_bytes: 1000,
            max_cell_bytes: 5,
            ..ResultOptions::default()
        }
    }

    #[test]
    fn text_is_cut_between_characters_and_only_bad_bytes_are_lossy() {
        let cut = collect(Encoding::Text, result_options(), &["ééé".as_bytes()]);
        assert_eq!(json!(cut.rows), json!([["éé"]]));
        assert_eq!((cut.cut_columns.len(), cut.lossy_columns.len()), (1, 0));
        let bad = collect(Encoding::Text, result_options(), &[b"a\xff"]);
        assert_eq!(json!(bad.rows), json!([["a\u{fffd}"]]));
        assert_eq!((bad.cut_columns.len(), bad.lossy_columns.len()), (0, 1));
    }

    #[test]
    fn integers_beyond_a_double_are_strings() {
        let values: [&[u8]; 3] = [
            b"9007199254740991",
            b"9007199254740992",
            b"-9007199254740992",
        ];
        assert_eq!(
            json!(collect(Encoding::Integer, result_options(), &values).rows),
            json!([
                [9_007_199_254_740_991_i64],
                ["9007199254740992"],
                ["-9007199254740992"]
            ])
        );
    }

    #[test]
    fn a_vector_of_pgvector_has_the_form_of_one_of_mysql() {
        let floats = [1.5, -2e-7, 3.0, 4.0, 5.0].map(f32::to_le_bytes).concat();
        for (full_vectors, max_cell_bytes) in [(false, 5), (true, 8), (true, 20)] {
            let options = ResultOptions {
                full_vectors,
                max_cell_bytes,
                ..result_options()
            };
            let mysql = collect(Encoding::Vector, options, &[&floats]);
            let pgsql = collect(Encoding::VectorText, options, &[b"[1.5,-2e-07,3,4,5]"]);
            assert_eq!(pgsql.rows, mysql.rows);
            assert_eq!(pgsql.cut_columns, mysql.cut_columns);
        }
    }

    #[test]
    fn the_limit_on_bytes_counts_escapes() {
        let result_options = ResultOptions {
            max_bytes: 80,
            ..result_options()
        };
        let result = collect(
            Encoding::Text,
            result_options,
            &[&b"\x01\x01\x01\x01\x01"[..]; 9],
        );
        assert_eq!(result.truncation, Some(Truncation::Bytes));
        assert_eq!(result.rows.len(), 2);
        assert!(json_bytes(&json!(result.rows)) <= 80);
    }
}
