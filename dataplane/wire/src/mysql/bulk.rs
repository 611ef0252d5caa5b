//! MariaDB's COM_STMT_BULK_EXECUTE: one prepared statement with the parameters of many rows.
//!
//! ```text
//! 0xFA | int<4> statement | int<2> flags | n × (int<1> type, int<1> 0x80 = unsigned), if the flags say so | rows
//! a row: n × (int<1> indicator, and the value if that is 0)
//! ```

use super::params::Value;
use super::reader::{Reader, WireError};

/// The flag that says that types follow.
const SENDS_TYPES: u16 = 128;

/// The part of the command after the statement id.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BulkBody<'a> {
    /// Two bytes for each parameter; `None` if the types of the last execution still apply.
    pub types: Option<&'a [u8]>,
    rows: &'a [u8],
}

impl<'a> BulkBody<'a> {
    /// Reads the body for a statement with this many parameters.
    pub fn decode(body: &'a [u8], parameters: u16) -> Result<Self, WireError> {
        let mut reader = Reader::new(body);
        let types = match reader.u16("bulk flags")? {
            0 => None,
            SENDS_TYPES => Some(reader.take(2 * usize::from(parameters), "parameter types")?),
            _ => return Err(WireError::Malformed("bulk flags that were not agreed on")),
        };
        let rows = reader.take_rest();
        Ok(Self { types, rows })
    }

    /// Checks that there is a row, and that each row is complete. On a shared statement, a missing
    /// parameter could keep another client's value.
    pub fn check_rows(&self, types: &[u8]) -> Result<(), WireError> {
        let mut reader = Reader::new(self.rows);
        loop {
            for &[kind, flags] in types.as_chunks().0 {
                match reader.u8("indicator")? {
                    0 => _ = Value::decode(kind, flags & 0x80 != 0, &mut reader)?,
                    // NULL, DEFAULT, IGNORE.
                    1..=3 => {}
                    _ => return Err(WireError::Malformed("unknown indicator")),
                }
            }
            // The server refuses a statement without parameters, with an error that drivers know.
            if reader.is_empty() || types.len() < 2 {
                return Ok(());
            }
        }
    }
}

/// Appends `body`, which came without types, with `types` inserted.
pub fn put_with_types(body: &[u8], types: &[u8], out: &mut Vec<u8>) {
    out.extend_from_slice(&SENDS_TYPES.to_le_bytes());
    out.extend_from_slice(types);
    out.extend_from_slice(body.get(2..).unwrap_or_default());
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A TINYINT and a string.
    const TYPES: &[u8] = &[1, 0, 253, 0];

    #[test]
    fn only_whole_rows_pass() {
        let body = b"\0\0\0\x07\0\x02ab\x01\x02";
        for end in 0..=body.len() {
            let checked = BulkBody::decode(&body[..end], 2).and_then(|it| it.check_rows(TYPES));
            assert_eq!(checked.is_ok(), [8, 10].contains(&end), "{end}");
        }
    }

    #[test]
    fn types_that_are_put_in_are_read_again() {
        bolero::check!().with_type::<Vec<u8>>().for_each(|rows| {
            let body = [&[0, 0], &rows[..]].concat();
            let mut out = Vec::new();
            put_with_types(&body, TYPES, &mut out);
            let [without, with] = [&body, &out].map(|body| BulkBody::decode(body, 2).unwrap());
            assert_eq!((with.types, with.rows), (Some(TYPES), &rows[..]));
            assert_eq!(with.check_rows(TYPES), without.check_rows(TYPES));
            let _ = BulkBody::decode(rows, 3).map(|body| body.check_rows(rows));
        });
    }
}
