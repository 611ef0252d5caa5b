//! One `match_digest` or `match_pattern`: the linear-time engine, or a backtracking one with a step limit where the
//! pattern has look-around or back-references, which the linear one cannot express.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ops::{ControlFlow, Range};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use regex::bytes::{Regex, RegexBuilder};
use regex_syntax::ParserBuilder;
use regex_syntax::hir::{Hir, HirKind};
use tracing::warn;

/// Steps after which a backtracking match is given up; such a rule does not match.
const BACKTRACK_LIMIT: usize = 100_000;
/// Matches in one text that the backtracking engine looks for, each with its own steps.
const MATCH_LIMIT: usize = 1000;
/// Memory that one compiled pattern may take, bytes.
const SIZE_LIMIT: usize = 4 << 20;
/// Longest pattern, bytes.
const MAX_PATTERN: usize = 16 << 10;

/// The linear patterns that rules have now, by text and `caseless`. A LOAD changes few of them, and to compile is most of its work.
static IN_USE: Mutex<BTreeMap<(String, bool), Weak<Regex>>> = Mutex::new(BTreeMap::new());

/// Where a match and its first nine groups are.
pub(super) type Groups = [Option<Range<usize>>; 10];

/// A compiled pattern.
#[derive(Debug)]
pub(super) enum Pattern {
    /// Linear in the text.
    Linear(Arc<Regex>),
    /// With look-around; boxed because it is rare and big.
    Backtracking(Box<Backtracking>),
}

/// A pattern of the backtracking engine.
#[derive(Debug)]
pub(super) struct Backtracking {
    regex: fancy_regex::Regex,
    /// The step limit was hit once and said so.
    warned: AtomicBool,
}

impl Pattern {
    /// Compiles `text`; the error says what is wrong with it.
    pub(super) fn compile(text: &str, caseless: bool, backtracking: bool) -> Result<Self, String> {
        if text.len() > MAX_PATTERN {
            return Err(format!("pattern is longer than {MAX_PATTERN} bytes"));
        }
        let key = (text.to_owned(), caseless);
        if let Some(regex) = IN_USE.lock().get(&key).and_then(Weak::upgrade) {
            return Ok(Self::Linear(regex));
        }
        let linear = RegexBuilder::new(&translate(text))
            .unicode(false)
            .case_insensitive(caseless)
            .size_limit(SIZE_LIMIT)
            .build();
        let refused = match linear.map(Arc::new) {
            Ok(regex) => {
                IN_USE.lock().insert(key, Arc::downgrade(&regex));
                return Ok(Self::Linear(regex));
            }
            Err(error) => last_line(&error.to_string()),
        };
        let fancy = fancy_regex::RegexBuilder::new(&translate(&latin1(text.as_bytes())))
            .case_insensitive(caseless)
            .backtrack_limit(BACKTRACK_LIMIT)
            .delegate_size_limit(SIZE_LIMIT)
            .build();
        match fancy {
            Ok(regex) if backtracking => Ok(Self::Backtracking(Box::new(Backtracking {
                regex,
                warned: AtomicBool::new(false),
            }))),
            Ok(_) => Err(format!(
                "{refused} (the pattern needs query_processor_regex = 1)"
            )),
            Err(_) => Err(refused),
        }
    }

    /// Forgets the texts that no rule has any more.
    pub(super) fn forget_unused() {
        IN_USE.lock().retain(|_, regex| regex.strong_count() > 0);
    }

    /// True if the pattern occurs in `text`; `None` if that could not be found out within the step limit.
    pub(super) fn is_match(&self, text: &[u8]) -> Option<bool> {
        match self {
            Self::Linear(regex) => Some(regex.is_match(text)),
            Self::Backtracking(pattern) => {
                let found = pattern.regex.is_match(&latin1(text)).ok();
                if found.is_none() && !pattern.warned.swap(true, Ordering::Relaxed) {
                    warn!(
                        pattern = pattern.regex.as_str(),
                        limit = BACKTRACK_LIMIT,
                        "pattern gave up at its step limit: its rule does not match"
                    );
                }
                found
            }
        }
    }

    /// Texts that each of its matches contains, but for their case.
    pub(super) fn literals(&self) -> Vec<Box<[u8]>> {
        let mut literals = Vec::new();
        let mut parser = ParserBuilder::new().unicode(false).utf8(false).build();
        if let Self::Linear(regex) = self
            && let Ok(tree) = parser.parse(regex.as_str())
        {
            collect_literals(&tree, &mut literals);
        }
        literals
    }

    /// The number of its groups.
    pub(super) fn groups(&self) -> usize {
        match self {
            Self::Linear(regex) => regex.captures_len() - 1,
            Self::Backtracking(pattern) => pattern.regex.captures_len() - 1,
        }
    }

    /// Calls `each` for the matches in `text` until it breaks; `false` = a limit came first.
    pub(super) fn for_each_match(
        &self,
        text: &[u8],
        mut each: impl FnMut(&Groups) -> ControlFlow<()>,
    ) -> bool {
        match self {
            Self::Linear(regex) => {
                let _ends = regex.captures_iter(text).try_for_each(|found| {
                    each(&std::array::from_fn(|group| {
                        Some(found.get(group)?.range())
                    }))
                });
                true
            }
            Self::Backtracking(pattern) => pattern.for_each_match(text, each),
        }
    }
}

impl Backtracking {
    fn for_each_match(
        &self,
        text: &[u8],
        mut each: impl FnMut(&Groups) -> ControlFlow<()>,
    ) -> bool {
        let wide = latin1(text);
        // Each of these characters takes two bytes there, and one in `text`.
        let doubled = wide.char_indices().filter(|(_, sign)| !sign.is_ascii());
        let doubled: Vec<usize> = doubled.map(|(at, _)| at).collect();
        let narrow = |at: usize| at - doubled.partition_point(|other| *other < at);
        for (count, found) in self.regex.captures_iter(&wide).enumerate() {
            let Some(found) = found.ok().filter(|_| count < MATCH_LIMIT) else {
                return false;
            };
            let range = |group| {
                found
                    .get(group)
                    .map(|at| narrow(at.start())..narrow(at.end()))
            };
            if each(&std::array::from_fn(range)).is_break() {
                break;
            }
        }
        true
    }
}

/// The parser bounds the depth of `tree`.
fn collect_literals(tree: &Hir, literals: &mut Vec<Box<[u8]>>) {
    match tree.kind() {
        HirKind::Literal(literal) => literals.push(literal.0.clone()),
        HirKind::Capture(group) => collect_literals(&group.sub, literals),
        HirKind::Repetition(repeated) if repeated.min > 0 => {
            collect_literals(&repeated.sub, literals)
        }
        HirKind::Concat(parts) => parts
            .iter()
            .for_each(|part| collect_literals(part, literals)),
        _ => {}
    }
}

/// The backtracking engine takes text only: every byte becomes the character of its number, in pattern and text alike.
fn latin1(bytes: &[u8]) -> Cow<'_, str> {
    match std::str::from_utf8(bytes) {
        Ok(text) if text.is_ascii() => Cow::Borrowed(text),
        _ => Cow::Owned(bytes.iter().map(|byte| char::from(*byte)).collect()),
    }
}

/// The message itself, without the picture of the pattern.
fn last_line(message: &str) -> String {
    let line = message.lines().next_back().unwrap_or(message);
    line.strip_prefix("error: ")
        .unwrap_or(line)
        .trim()
        .to_owned()
}

/// PCRE escapes that the engines read differently: `\<` and `\>` are plain characters, `\h` is a blank or tab, `\Z` the
/// end, and classes are ASCII also in the engine that has no switch for it.
fn translate(text: &str) -> Cow<'_, str> {
    if !text.contains('\\') {
        return Cow::Borrowed(text);
    }
    let mut out = String::with_capacity(text.len() + 16);
    let mut in_class = false;
    let mut chars = text.chars();
    while let Some(char) = chars.next() {
        match char {
            '\\' => {
                let Some(escaped) = chars.next() else {
                    out.push('\\');
                    break;
                };
                match ascii_class(escaped) {
                    Some(class) if in_class => out.push_str(class),
                    Some(class) => {
                        out.push('[');
                        out.push_str(class);
                        out.push(']');
                    }
                    None => match escaped {
                        '<' | '>' => out.push(escaped),
                        'Z' if !in_class => out.push_str("\\z"),
                        'W' | 'D' | 'S' if !in_class => {
                            let class =
                                ascii_class(escaped.to_ascii_lowercase()).unwrap_or_default();
                            out.push_str("[^");
                            out.push_str(class);
                            out.push(']');
                        }
                        _ => {
                            out.push('\\');
                            out.push(escaped);
                        }
                    },
                }
            }
            _ => {
                match char {
                    '[' if !in_class => in_class = true,
                    ']' if in_class && !out.ends_with('[') && !out.ends_with("[^") => {
                        in_class = false
                    }
                    _ => {}
                }
                out.push(char);
            }
        }
    }
    Cow::Owned(out)
}

/// Inside of the bracket class for a class escape that must be written out.
fn ascii_class(escaped: char) -> Option<&'static str> {
    match escaped {
        'h' => Some(r" \t"),
        'w' => Some("A-Za-z0-9_"),
        'd' => Some("0-9"),
        's' => Some(r" \t\n\x0B\x0C\r"),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_match_as_pcre_does() {
        let table: &[(&str, bool, &[u8], bool)] = &[
            (
                "^SELECT.*FOR UPDATE",
                true,
                b"select a from t for update",
                true,
            ),
            (
                "^SELECT.*FOR UPDATE",
                true,
                b"select a from t\nfor update",
                false,
            ),
            ("^select", false, b"SELECT ?", false),
            ("^SELECT(?!.*FOR UPDATE)", true, b"SELECT ? FROM t", true),
            (
                "^SELECT(?!.*FOR UPDATE)",
                true,
                b"SELECT ? FROM t FOR UPDATE",
                false,
            ),
            (r"\d+\s\w", true, b"x 12 a", true),
            (r"\d(?=\sa)", true, b"x 12 a", true),
            (r"a\<b\>c", true, b"a<b>c", true),
            (r"(a)\1", true, b"xaay", true),
            (r"[\w.]+@(?=x)", true, b"me.you@x", true),
            (r"^a\hb\Z", true, b"a\tb", true),
            ("caf\u{e9}", true, "un caf\u{e9}".as_bytes(), true),
            ("caf\u{e9}(?!s)", true, "un caf\u{e9}".as_bytes(), true),
            ("^.{3}$", true, &[0xff, 0xfe, 0xfd], true),
            ("^(?!x).{3}$", true, &[0xff, 0xfe, 0xfd], true),
        ];
        for (pattern, caseless, text, want) in table {
            let compiled = Pattern::compile(pattern, *caseless, true).unwrap();
            assert_eq!(
                compiled.is_match(text),
                Some(*want),
                "{pattern} on {}",
                String::from_utf8_lossy(text)
            );
        }
    }

    #[test]
    fn a_pattern_is_compiled_once_for_as_long_as_a_rule_has_it() {
        let compile = |caseless| Pattern::compile("^once", caseless, true).unwrap();
        let patterns = [compile(true), compile(true), compile(false)];
        assert!(
            matches!(&patterns, [Pattern::Linear(first), Pattern::Linear(second), _] if Arc::ptr_eq(first, second))
        );
        assert_eq!(
            patterns.map(|pattern| pattern.is_match(b"ONCE")),
            [Some(true), Some(true), Some(false)]
        );
        Pattern::forget_unused();
        assert!(!IN_USE.lock().keys().any(|(text, _)| text == "^once"));
    }

    #[test]
    fn a_bad_pattern_says_what_is_wrong() {
        assert!(
            Pattern::compile("a(b", true, true)
                .unwrap_err()
                .contains("unclosed group")
        );
        assert!(
            Pattern::compile("a(?=b)", true, false)
                .unwrap_err()
                .contains("query_processor_regex")
        );
        assert!(Pattern::compile(&"a".repeat(MAX_PATTERN + 1), true, true).is_err());
        assert!(Pattern::compile("((a{1000}){1000}){1000}", true, true).is_err());
    }

    #[test]
    fn a_pattern_that_explodes_gives_up() {
        let pattern = Pattern::compile("(?=a)(a+)+\\1$b", true, true).unwrap();
        assert_eq!(pattern.is_match(&[b'a'; 60]), None);
    }
}
