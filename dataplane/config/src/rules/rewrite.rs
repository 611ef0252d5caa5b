//! Query rewriting: replaces the matches of `match_pattern` with `replace_pattern`.

use std::ops::ControlFlow::{Break, Continue};

use super::pattern::{Groups, Pattern};

/// The maximum number of bytes that all rules together may add to a statement.
pub(super) const MAX_GROWTH: usize = 1 << 20;

/// A compiled `replace_pattern`.
#[derive(Debug)]
pub(super) struct Replacement {
    parts: Vec<Part>,
    /// `re_modifiers` has GLOBAL: every match is replaced, not only the first.
    is_global: bool,
}

#[derive(Debug)]
enum Part {
    Text(Vec<u8>),
    /// `\1` to `\9`; `\0` is the whole match.
    Group(usize),
}

/// Why a statement is refused instead of rewritten.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub(super) enum RewriteError {
    #[error("the statement would grow by more than 1 MiB")]
    TooLong,
    #[error("match_pattern has reached the limit of the backtracking engine")]
    GaveUp,
}

impl Replacement {
    /// Parses `text` for a pattern with `groups` capture groups. Calls `warn` for likely mistakes.
    pub(super) fn parse(
        text: &str,
        is_global: bool,
        groups: usize,
        mut warn: impl FnMut(String),
    ) -> Self {
        let mut parts = Vec::new();
        let mut plain = String::new();
        let mut chars = text.chars().peekable();
        while let Some(char) = chars.next() {
            let escaped = chars.next_if(|next| char == '\\' && matches!(next, '\\' | '0'..='9'));
            match (char, escaped.map(|escaped| escaped.to_digit(10))) {
                (_, Some(Some(group))) => {
                    if group as usize > groups {
                        warn(format!(
                            "match_pattern has no group {group}, so it is empty"
                        ));
                    }
                    parts.push(Part::Text(std::mem::take(&mut plain).into_bytes()));
                    parts.push(Part::Group(group as usize));
                }
                ('\\', None) => {
                    warn("a single backslash stays in the text; ProxySQL needs two".into());
                    plain.push(char);
                }
                // A NUL would terminate the query string of a PostgreSQL message.
                ('\0', _) => warn("a NUL character is left out".into()),
                _ => plain.push(char),
            }
        }
        parts.push(Part::Text(plain.into_bytes()));
        Self { parts, is_global }
    }

    /// Returns `sql` with the matches of `pattern` replaced, or an error if the result exceeds
    /// `limit` bytes. Inserted text is not searched again.
    pub(super) fn apply(
        &self,
        pattern: &Pattern,
        sql: &[u8],
        limit: usize,
    ) -> Result<Vec<u8>, RewriteError> {
        let mut out = Vec::with_capacity(sql.len());
        let mut copied = 0;
        let mut fits = true;
        let is_searched = pattern.for_each_match(sql, |groups| {
            let whole = groups[0].clone().unwrap_or(copied..copied);
            out.extend_from_slice(sql.get(copied..whole.start).unwrap_or_default());
            copied = whole.end;
            fits = self.expand(sql, groups, limit, &mut out);
            if fits && self.is_global {
                Continue(())
            } else {
                Break(())
            }
        });
        out.extend_from_slice(&sql[copied..]);
        if !fits || out.len() > limit {
            Err(RewriteError::TooLong)
        } else if is_searched {
            Ok(out)
        } else {
            Err(RewriteError::GaveUp)
        }
    }

    /// Appends the replacement for one match. Returns `false` if `out` would exceed `limit`.
    fn expand(&self, sql: &[u8], groups: &Groups, limit: usize, out: &mut Vec<u8>) -> bool {
        for part in &self.parts {
            let bytes = match part {
                Part::Text(text) => text,
                Part::Group(group) => groups[*group].clone().map_or(&[][..], |at| &sql[at]),
            };
            if out.len() + bytes.len() > limit {
                return false;
            }
            out.extend_from_slice(bytes);
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rewrite(pattern: &str, with: &str, is_global: bool, sql: &[u8]) -> (Vec<u8>, usize) {
        let pattern = Pattern::compile(pattern, true).unwrap();
        let mut warnings = 0;
        let replacement = Replacement::parse(with, is_global, pattern.groups(), |_| warnings += 1);
        let text = replacement.apply(&pattern, sql, 4000);
        let text = text.unwrap_or_else(|error| format!("{error:?}").into_bytes());
        (text, warnings)
    }

    #[test]
    fn a_match_is_replaced_once() {
        for (pattern, with, is_global, sql, expected, warnings) in [
            ("a", "b", false, "xAya", "xbya", 0),
            ("a", "aa", true, "xaya", "xaayaa", 0),
            (" limit 1", "", false, "x LIMIT 1", "x", 0),
            (r"(\w+)=(\w+)", r"\2=\1 [\0]", false, "a=b", "b=a [a=b]", 0),
            ("(a)|(b)", r"<\2>", true, "ab", "<><b>", 0),
            ("(a)", r"\10", false, "a", "a0", 0),
            ("a", r"$0\\1", false, "a", r"$0\1", 0),
            ("a", r"\n\", false, "a", r"\n\", 2),
            ("a", r"<\1>", false, "a", "<>", 1),
            ("a", "b\0c", false, "a", "bc", 1),
            ("x*", "-", true, "ab", "-a-b-", 0),
            ("$", " FOR UPDATE", true, "a", "a FOR UPDATE", 0),
            ("(é)(?=ß)", r"[\1]", true, "äéß éß é", "ä[é]ß [é]ß é", 0),
        ] {
            let (text, told) = rewrite(pattern, with, is_global, sql.as_bytes());
            let text = String::from_utf8(text).unwrap();
            assert_eq!((&*text, told), (expected, warnings), "{pattern} {with}");
        }
        assert_eq!(rewrite("a(?!x)", "b", true, b"\xffa\xfe").0, b"\xffb\xfe");
    }

    #[test]
    fn growth_and_work_are_bounded() {
        assert_eq!(rewrite("a", "aaaaa", true, &[b'a'; 801]).0, b"TooLong");
        assert_eq!(rewrite("^", "a", false, &[b'a'; 4000]).0, b"TooLong");
        assert_eq!(rewrite("a(?!x)", "b", true, &[b'a'; 1000]).0, [b'b'; 1000]);
        assert_eq!(rewrite("a(?!x)", "b", true, &[b'a'; 1001]).0, b"GaveUp");
        let explodes = [&b"c"[..], &[b'a'; 60]].concat();
        assert_eq!(
            rewrite(r"c|(?=a)(a+)+\1$b", "", true, &explodes).0,
            b"GaveUp"
        );
    }
}
