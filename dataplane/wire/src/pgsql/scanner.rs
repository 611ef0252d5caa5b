//! Walks a stream of server messages in place, so that a relay forwards whole reads without copying
//! or decoding rows.

use super::backend::tag;
use super::frame::{HEADER_LENGTH, Header};
use super::reader::WireError;

/// The longest body that is collected before the relay inspects it. Of a longer body, the relay
/// sees only this many bytes.
pub const LOOK_CAP: usize = 65_536;
/// Like [`LOOK_CAP`], for a description of 65,535 parameters, or of 1,664 columns with long names.
const DESCRIPTION_CAP: usize = 2 + 4 * 65_535;
/// Messages up to this size are forwarded whole or not at all, so that an error can still follow if
/// the server dies between two reads.
pub const HOLD: usize = 8 * 1024;
/// Longest message that a server can send.
const SERVER_CAP: usize = i32::MAX as usize;

/// The next part of the stream.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MessagePart<'a> {
    /// A whole message that a relay looks at.
    Whole {
        /// Type byte.
        tag: u8,
        /// Body.
        body: &'a [u8],
        /// The bytes of the input that the message occupies.
        size: usize,
    },
    /// A message whose body is not inspected (a row, COPY data), or the start of a long message:
    /// above [`HOLD`] for these kinds, and above [`LOOK_CAP`] for any other. The missing bytes come
    /// as [`MessagePart::Rest`].
    Start {
        /// Type byte.
        tag: u8,
        /// The part of the body that has arrived.
        body: &'a [u8],
        /// Bytes of the input that this part takes.
        size: usize,
    },
    /// More of the message that a `Start` began.
    Rest {
        /// Bytes of the input that this part takes.
        size: usize,
    },
    /// The input ends inside a part that must be seen whole. Keep the remaining bytes, and call
    /// again with more input.
    Need,
}

/// Position in the stream: at a message's start, or inside a body that is passed through.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Scanner {
    pending: usize,
}

impl Scanner {
    /// The missing bytes of a started message. Above 0, the stream cannot be cut here.
    #[must_use]
    pub const fn pending(self) -> usize {
        self.pending
    }

    /// The next part of the stream at the start of `input`.
    ///
    /// # Errors
    /// A length below its minimum or above 2³¹−1: the stream is lost.
    #[inline]
    pub fn next<'a>(&mut self, input: &'a [u8]) -> Result<MessagePart<'a>, WireError> {
        if self.pending > 0 && !input.is_empty() {
            let size = self.pending.min(input.len());
            self.pending -= size;
            return Ok(MessagePart::Rest { size });
        }
        let Some(header) = Header::decode(input, SERVER_CAP)? else {
            return Ok(MessagePart::Need);
        };
        let here = input.len().min(header.size());
        if here < header.size() && header.size() <= HOLD {
            return Ok(MessagePart::Need);
        }
        let cap = if matches!(
            header.tag,
            tag::ROW_DESCRIPTION | tag::PARAMETER_DESCRIPTION
        ) {
            DESCRIPTION_CAP
        } else {
            LOOK_CAP
        };
        if is_bulk(header.tag) || (header.body > cap && here >= HEADER_LENGTH + cap) {
            self.pending = header.size() - here;
            return Ok(MessagePart::Start {
                tag: header.tag,
                body: &input[HEADER_LENGTH..here],
                size: here,
            });
        }
        if here < header.size() {
            return Ok(MessagePart::Need);
        }
        Ok(MessagePart::Whole {
            tag: header.tag,
            body: &input[HEADER_LENGTH..here],
            size: here,
        })
    }
}

#[inline]
const fn is_bulk(tag: u8) -> bool {
    matches!(
        tag,
        tag::DATA_ROW
            | tag::COPY_DATA
            | tag::FUNCTION_CALL
            | tag::COPY_IN
            | tag::COPY_OUT
            | tag::COPY_BOTH
    )
}

#[cfg(test)]
mod tests {
    use super::super::backend;
    use super::*;

    /// Tags of messages in order, however the stream is cut.
    pub(crate) fn tags(stream: &[u8], cut: usize) -> Result<Vec<u8>, WireError> {
        let mut scanner = Scanner::default();
        let mut held = Vec::new();
        let mut tags = Vec::new();
        for part in stream.chunks(cut.max(1)) {
            held.extend_from_slice(part);
            let mut at = 0;
            loop {
                match scanner.next(&held[at..])? {
                    MessagePart::Whole { tag, size, .. } | MessagePart::Start { tag, size, .. } => {
                        tags.push(tag);
                        at += size;
                    }
                    MessagePart::Rest { size } => at += size,
                    MessagePart::Need => break,
                }
            }
            held.drain(..at);
        }
        Ok(tags)
    }

    #[test]
    fn the_same_messages_however_the_stream_is_cut() {
        let mut stream = Vec::new();
        backend::row_description(
            &mut stream,
            &[backend::Column::new("a", backend::oid::TEXT)],
        );
        backend::data_row(&mut stream, [Some(&[b'x'; 300][..])].into_iter());
        backend::data_row(&mut stream, [Some(&[b'x'; HOLD][..])].into_iter());
        backend::command_complete(&mut stream, "SELECT 2");
        backend::ready_for_query(&mut stream, backend::TransactionStatus::Idle);
        for cut in 1..=stream.len() {
            assert_eq!(tags(&stream, cut).unwrap(), b"TDDCZ", "{cut}");
        }
    }

    #[test]
    fn a_short_row_comes_whole_and_a_long_one_as_it_comes() {
        let mut scanner = Scanner::default();
        assert_eq!(scanner.next(b"D\0\0\x1f\xffab").unwrap(), MessagePart::Need);
        assert_eq!(
            scanner.next(b"D\0\0\x20\0ab").unwrap(),
            MessagePart::Start {
                tag: b'D',
                body: b"ab",
                size: 7
            }
        );
        assert_eq!(scanner.pending(), HOLD - 6);
        assert_eq!(scanner.next(b"").unwrap(), MessagePart::Need);
        let rest = [&vec![b'x'; HOLD - 6][..], b"Z"].concat();
        assert_eq!(
            scanner.next(&rest).unwrap(),
            MessagePart::Rest { size: HOLD - 6 }
        );
        assert_eq!(scanner.next(b"Z\0\0\0\x05").unwrap(), MessagePart::Need);
        assert_eq!(
            scanner.next(b"Z\0\0\0\x05I").unwrap(),
            MessagePart::Whole {
                tag: b'Z',
                body: b"I",
                size: 6
            }
        );
    }

    #[test]
    fn a_very_long_error_is_looked_at_in_part() {
        let mut stream = Vec::new();
        super::super::error_fields::ErrorFields::with_code(
            super::super::error_fields::Severity::Error,
            "P0001",
            "x".repeat(100_000),
        )
        .encode(&mut stream);
        let mut scanner = Scanner::default();
        assert_eq!(scanner.next(&stream[..1000]).unwrap(), MessagePart::Need);
        let MessagePart::Start {
            tag: b'E',
            body,
            size,
        } = scanner.next(&stream[..70_000]).unwrap()
        else {
            panic!("not started")
        };
        assert_eq!((size, body.len()), (70_000, 69_995));
        assert_eq!(
            super::super::error_fields::ErrorFields::decode(body)
                .unwrap()
                .code,
            "P0001"
        );
        assert_eq!(
            scanner.next(&stream[70_000..]).unwrap(),
            MessagePart::Rest {
                size: stream.len() - 70_000
            }
        );
    }

    #[test]
    fn lengths_that_lie() {
        assert!(Scanner::default().next(b"Z\0\0\0\x03I").is_err());
        assert!(Scanner::default().next(b"D\x80\0\0\x10").is_err());
    }
}
