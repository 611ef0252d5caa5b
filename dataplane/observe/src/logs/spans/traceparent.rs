//! Finds the W3C `traceparent` in a comment before or after a statement, as sqlcommenter writes it.

/// Bytes at each end of a statement that are searched.
const WINDOW: usize = 4096;
const KEY: &[u8] = b"traceparent";
/// The length of `version-traceid-spanid-flags`, with 2, 32, 16 and 2 hex digits.
const VALUE_LEN: usize = 55;

/// The caller's trace context, from a W3C `traceparent`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TraceParent {
    /// The id of the trace; never 0.
    pub trace_id: u128,
    /// The id of the caller's span; never 0.
    pub span_id: u64,
    /// The caller records this trace.
    pub is_sampled: bool,
}

impl TraceParent {
    /// Searches the trailing and leading comments of `sql`. Comments in the middle are ignored,
    /// because only a lexer could tell them from strings.
    pub(super) fn find(sql: &[u8]) -> Option<Self> {
        let head = &sql[..sql.len().min(WINDOW)];
        let tail = &sql[sql.len().saturating_sub(WINDOW)..];
        trailing(tail).chain(leading(head)).find_map(Self::within)
    }

    fn within(comment: &[u8]) -> Option<Self> {
        let is_word = |byte: &u8| byte.is_ascii_alphanumeric() || *byte == b'_';
        let mut keys = (0..comment.len()).filter(|at| {
            comment[*at..].starts_with(KEY) && !comment[..*at].last().is_some_and(is_word)
        });
        keys.find_map(|at| {
            let [b'=' | b':', value @ ..] = comment[at + KEY.len()..].trim_ascii_start() else {
                return None;
            };
            let value = value.trim_ascii_start();
            Self::parse(value.strip_prefix(b"'").unwrap_or(value))
        })
    }

    /// Reads the value at the start of `text`.
    fn parse(text: &[u8]) -> Option<Self> {
        let (value, rest) = text.split_at_checked(VALUE_LEN)?;
        let mut fields = value.split(|byte| *byte == b'-');
        let mut field = |digits| hex(fields.next().filter(|field| field.len() == digits)?);
        let version = field(2)?;
        let trace_id = field(32)?;
        let span_id = field(16)?;
        let flags = field(2)?;
        let is_whole = match rest.first() {
            // Later versions may add fields.
            Some(b'-') => version > 0,
            next => !next.is_some_and(u8::is_ascii_alphanumeric),
        };
        (is_whole && version != 0xff && trace_id != 0 && span_id != 0).then_some(Self {
            trace_id,
            span_id: span_id as u64,
            is_sampled: flags & 1 == 1,
        })
    }
}

/// Parses at most 32 lower-case hex digits.
fn hex(digits: &[u8]) -> Option<u128> {
    digits.iter().try_fold(0, |number, digit| {
        let value = match digit {
            b'0'..=b'9' => digit - b'0',
            b'a'..=b'f' => digit - b'a' + 10,
            _ => return None,
        };
        Some(number << 4 | u128::from(value))
    })
}

/// The contents of the comments with which `text` begins.
fn leading(mut text: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let rest = text.trim_ascii_start().strip_prefix(b"/*")?;
        let end = rest.windows(2).position(|pair| pair == b"*/")?;
        text = &rest[end + 2..];
        Some(&rest[..end])
    })
}

/// The contents of the comments with which `text` ends, last comment first.
fn trailing(mut text: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let is_filler = |byte: &u8| byte.is_ascii_whitespace() || *byte == b';';
        let last = text.iter().rposition(|byte| !is_filler(byte))?;
        let rest = text[..=last].strip_suffix(b"*/")?;
        let start = rest.windows(2).rposition(|pair| pair == b"/*")?;
        text = &rest[..start];
        Some(&rest[start + 2..])
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const VALUE: &str = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";

    #[test]
    fn it_is_found_in_comments_at_both_ends_only() {
        let expected = TraceParent {
            trace_id: 0x4bf9_2f35_77b3_4da6_a3ce_929d_0e0e_4736,
            span_id: 0x00f0_67aa_0ba9_02b7,
            is_sampled: true,
        };
        let long = format!("SELECT '{}' /*traceparent='V'*/", "x".repeat(100_000));
        for (sql, is_found) in [
            ("SELECT 1 /*traceparent='V'*/", true),
            (
                "SELECT 1 /*a='b',traceparent='V',tracestate='c'*/ ;\n",
                true,
            ),
            ("SELECT 1; /* traceparent = V */ /* other */", true),
            (" /* hostgroup=1 */ /*app:a,traceparent:V*/ SELECT 1", true),
            (&long, true),
            ("SELECT '/*traceparent=V*/'", false),
            ("SELECT '/*traceparent=V' /* other */", false),
            ("SELECT /*traceparent='V'*/ 1", false),
            ("SELECT 1 /*my_traceparent='V'*/", false),
            ("SELECT 1 /*traceparent='V0'*/", false),
            ("SELECT 1 /*traceparent='V-0'*/", false),
            ("/*/", false),
        ] {
            let found = TraceParent::find(sql.replace('V', VALUE).as_bytes());
            assert_eq!(found, is_found.then_some(expected), "{sql}");
        }
    }

    #[test]
    fn values_are_judged_as_the_standard_says() {
        for (value, expected) in [
            (VALUE.replace("b7-01", "b7-02"), Some(false)),
            (VALUE.replacen("00", "01", 1) + "-more", Some(true)),
            (VALUE.replacen("00", "ff", 1), None),
            (VALUE.to_uppercase(), None),
            (VALUE.replace("00f067aa0ba902b7", &"0".repeat(16)), None),
            (format!("00-{}-00f067aa0ba902b7-01", "0".repeat(32)), None),
            (VALUE[..54].into(), None),
        ] {
            let parsed = TraceParent::parse(value.as_bytes());
            assert_eq!(parsed.map(|it| it.is_sampled), expected, "{value}");
        }
    }

    #[test]
    fn any_parent_is_found_behind_any_text() {
        bolero::check!()
            .with_type::<(Vec<u8>, u128, u64, u8)>()
            .for_each(|(text, trace_id, span_id, flags)| {
                let trace_id = *trace_id | 1;
                let span_id = *span_id | 1;
                let _any = TraceParent::find(&[b"/*traceparent=", &text[..], b"*/"].concat());
                let comment =
                    format!("/*traceparent='00-{trace_id:032x}-{span_id:016x}-{flags:02x}'*/");
                let expected = TraceParent {
                    trace_id,
                    span_id,
                    is_sampled: flags & 1 == 1,
                };
                let sql = [text, comment.as_bytes()].concat();
                assert_eq!(TraceParent::find(&sql), Some(expected));
            });
    }
}
