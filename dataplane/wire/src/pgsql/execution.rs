//! Recognises an execution of an unnamed statement, without decoding its messages one by one.

use super::frame;

const DESCRIBE_PORTAL: &[u8] = b"D\0\0\0\x06P\0";
/// An Execute of the unnamed portal, up to its row limit.
const EXECUTE_PORTAL: &[u8] = b"E\0\0\0\x09\0";

/// A Parse, a Bind, perhaps a Describe of the portal, and an Execute. Neither the statement nor the
/// portal has a name.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Execution {
    /// The bytes of all these messages.
    pub size: usize,
    /// The messages include the Describe.
    pub describes: bool,
}

impl Execution {
    /// The complete execution at the start of `input` that parses `sql` with these parameter
    /// `types`. Both must come from a decoded Parse.
    #[inline]
    #[must_use]
    pub fn at(input: &[u8], sql: &[u8], types: &[u8]) -> Option<Self> {
        let (parse, rest) = split(input, b'P')?;
        let [0, high, low, oids @ ..] = parse.strip_prefix(b"\0")?.strip_prefix(sql)? else {
            return None;
        };
        let count = usize::from(u16::from_be_bytes([*high, *low]));
        let (bind, rest) = split(rest, b'B')?;
        if count * 4 != types.len() || oids != types || !bind.starts_with(b"\0\0") {
            return None;
        }
        let described = rest.strip_prefix(DESCRIBE_PORTAL);
        let row_limit = described.unwrap_or(rest).strip_prefix(EXECUTE_PORTAL)?;
        Some(Self {
            size: input.len() - row_limit.get(4..)?.len(),
            describes: described.is_some(),
        })
    }
}

/// The body of a leading message with this `tag`, and the input after that message.
#[inline]
fn split(input: &[u8], tag: u8) -> Option<(&[u8], &[u8])> {
    let message = frame::decode(input, usize::MAX).ok()??;
    (message.tag == tag).then(|| (message.body, &input[message.size()..]))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pgsql::frontend::{self, Target};

    const SQL: &[u8] = b"SELECT $1";
    const TYPES: &[u8] = b"\0\0\0\x17";
    /// Marks the bytes that may have any value.
    const FREE: u8 = 0xff;

    #[test]
    fn only_values_and_the_row_limit_may_differ() {
        for describes in [false, true] {
            let mut input = Vec::new();
            frontend::parse(&mut input, b"", SQL, TYPES);
            frontend::bind(&mut input, b"", b"", &[FREE; 9]);
            if describes {
                frontend::describe(&mut input, Target::Portal, b"");
            }
            frontend::execute(&mut input, b"", u32::from_be_bytes([FREE; 4]));
            let size = input.len();
            frontend::sync(&mut input);

            let whole = Execution { size, describes };
            assert_eq!(Execution::at(&input, SQL, TYPES), Some(whole));
            assert_eq!(Execution::at(&input, b"SELECT $", TYPES), None);
            assert_eq!(Execution::at(&input, SQL, b""), None);
            for at in 0..size {
                assert_eq!(Execution::at(&input[..at], SQL, TYPES), None, "{at}");
                let mut changed = input.clone();
                changed[at] ^= 1;
                let expected = (input[at] == FREE).then_some(whole);
                assert_eq!(Execution::at(&changed, SQL, TYPES), expected, "{at}");
            }
        }
    }
}
