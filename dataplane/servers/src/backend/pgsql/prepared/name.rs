//! Server-side names of prepared statements. A client's names never reach a server, so clients
//! cannot clash.

use std::ops::Deref;

use quorumsql_wire::sql::RESERVED_PREFIX as PREFIX;

/// A statement's name on a server: [`PREFIX`] and a hexadecimal number. Each Parse gets a new
/// number.
#[derive(Clone, Copy, Debug, Default)]
pub struct ServerName {
    text: [u8; PREFIX.len() + 16],
    length: usize,
}

impl ServerName {
    /// A name that no statement ever has.
    pub const NONE: &[u8] = b"__qsql_0";

    /// The name with this number.
    pub fn of(number: u64) -> Self {
        let mut name = Self {
            length: PREFIX.len(),
            ..Self::default()
        };
        name.text[..PREFIX.len()].copy_from_slice(PREFIX);
        let digits = (u64::BITS - (number | 1).leading_zeros()).div_ceil(4);
        for digit in (0..digits).rev() {
            name.text[name.length] = b"0123456789abcdef"[(number >> (4 * digit) & 15) as usize];
            name.length += 1;
        }
        name
    }
}

impl Deref for ServerName {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.text[..self.length]
    }
}

/// Whether `name` has the proxy's prefix. A client must not reach a statement by such a name,
/// because the statement may be another client's.
pub fn is_ours(name: &[u8]) -> bool {
    name.starts_with(PREFIX)
}

/// Replaces the server-side statement name in an ErrorResponse with the client's name, which
/// `name_of` finds by number. Returns `None` if the message names no known statement.
pub fn renamed<'n>(
    message: &[u8],
    name_of: impl FnOnce(u64) -> Option<&'n [u8]>,
) -> Option<Vec<u8>> {
    let start = message
        .windows(PREFIX.len())
        .position(|window| window == PREFIX)?;
    let rest = &message[start + PREFIX.len()..];
    let length = rest
        .iter()
        .take_while(|byte| byte.is_ascii_hexdigit())
        .count();
    let number = u64::from_str_radix(std::str::from_utf8(&rest[..length]).ok()?, 16).ok()?;
    let mut out = [&message[..start], name_of(number)?, &rest[length..]].concat();
    let body = u32::try_from(out.len() - 1).ok()?;
    out[1..5].copy_from_slice(&body.to_be_bytes());
    Some(out)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_on_servers_are_hexadecimal() {
        for (number, name) in [
            (0, "__qsql_0"),
            (9, "__qsql_9"),
            (0x10, "__qsql_10"),
            (0xabc, "__qsql_abc"),
            (u64::MAX, "__qsql_ffffffffffffffff"),
        ] {
            assert_eq!(&*ServerName::of(number), name.as_bytes());
        }
    }

    #[test]
    fn errors_name_a_statement_as_its_client_does() {
        let message = |text: &str| {
            [
                &b"E"[..],
                &u32::try_from(text.len() + 4).unwrap().to_be_bytes(),
                text.as_bytes(),
            ]
            .concat()
        };
        let name_of = |number| (number == 0xab).then_some(&b"mine"[..]);
        assert_eq!(
            renamed(&message("Mstatement \"__qsql_ab\" x\0\0"), name_of),
            Some(message("Mstatement \"mine\" x\0\0"))
        );
        for other in [
            "M\"__qsql_ac\"\0\0",
            "M__qsql_\0\0",
            "Mx\0\0",
            "M__qsql_ffffffffffffffffff\0\0",
        ] {
            assert_eq!(renamed(&message(other), name_of), None);
        }
    }
}
