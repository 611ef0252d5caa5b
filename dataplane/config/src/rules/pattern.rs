//! The regular expressions of `match_digest` and `match_pattern`. A pattern uses the linear-time
//! engine if possible. Look-around and back-references need the engine of `backtracking`.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ops::{ControlFlow, Range};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use regex::bytes::{Regex, RegexBuilder};
use regex_syntax::ParserBuilder;
use regex_syntax::hir::{Hir, HirKind};

use super::backtracking::Backtracking;

/// The size limit of one compiled pattern, in bytes.
pub(super) const SIZE_LIMIT: usize = 4 << 20;
/// The length limit of a pattern, in bytes.
const MAX_PATTERN: usize = 16 << 10;

/// The compiled linear-time patterns of live rule sets, by text and `caseless`. Compiling is most
/// of a LOAD's work and a LOAD changes few patterns, so the others are reused.
static IN_USE: Mutex<BTreeMap<(String, bool), Weak<Regex>>> = Mutex::new(BTreeMap::new());

/// The byte ranges of a match and of its first nine capture groups.
pub(super) type Groups = [Option<Range<usize>>; 10];

/// A compiled pattern.
#[derive(Debug)]
pub(super) enum Pattern {
    /// Matches in time linear in the length of the text.
    Linear(Arc<Regex>),
    /// Has look-around or back-references. Boxed because it is rare and large.
    Backtracking(Box<Backtracking>),
}

impl Pattern {
    /// Compiles `text` with the first engine that accepts it, or says why it is invalid.
    pub(super) fn compile(text: &str, caseless: bool) -> Result<Self, String> {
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
        let pattern = Backtracking::compile(text, caseless).ok_or(refused)?;
        Ok(Self::Backtracking(Box::new(pattern)))
    }

    /// Removes the patterns that no rule uses any more from [`IN_USE`].
    pub(super) fn forget_unused() {
        IN_USE.lock().retain(|_, regex| regex.strong_count() > 0);
    }

    /// Whether the pattern occurs in `text`; `None` if the match reached the step limit.
    pub(super) fn is_match(&self, text: &[u8]) -> Option<bool> {
        match self {
            Self::Linear(regex) => Some(regex.is_match(text)),
            Self::Backtracking(pattern) => pattern.is_match(text),
        }
    }

    /// Literals that every match contains, ignoring case. Empty for a backtracking pattern.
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

    /// The number of capture groups.
    pub(super) fn groups(&self) -> usize {
        match self {
            Self::Linear(regex) => regex.captures_len() - 1,
            Self::Backtracking(pattern) => pattern.groups(),
        }
    }

    /// Calls `each` for every match in `text` until it breaks. Returns `false` if the search
    /// reached a limit of the backtracking engine.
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

/// The recursion is safe because the parser limits the depth of `tree`.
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

/// The last line of a regex error: the message without the excerpt of the pattern.
fn last_line(message: &str) -> String {
    let line = message.lines().next_back().unwrap_or(message);
    line.strip_prefix("error: ")
        .unwrap_or(line)
        .trim()
        .to_owned()
}

/// Translates the PCRE escapes that the Rust engines read differently. `\<` and `\>` are plain
/// characters, `\h` is a space or tab, and `\Z` is the end of the text. `\w`, `\d` and `\s` are
/// spelled out in ASCII, because the backtracking engine has no switch for that.
pub(super) fn translate(text: &str) -> Cow<'_, str> {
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

/// The contents of the bracket class that replaces a class escape such as `\w`.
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
            ("((?i)select) (?=ID)", false, b"SELECT ID", true),
            ("((?i)select) (?=ID)", false, b"SELECT id", false),
            (r"(?=x|(x))\1x", true, b"xx", false),
            (r"(?<!FOR )UPDATE", true, b"SELECT 1 FOR UPDATE", false),
            (r"(?<=FROM\s+)t", true, b"SELECT 1 FROM  t", true),
            (r"^UPDATE(?:(?!WHERE).)*$", true, b"UPDATE t SET a=1", true),
            (r"[\w.]+@(?=x)", true, b"me.you@x", true),
            (r"^a\hb\Z", true, b"a\tb", true),
            ("caf\u{e9}", true, "un caf\u{e9}".as_bytes(), true),
            ("caf\u{e9}(?!s)", true, "un caf\u{e9}".as_bytes(), true),
            ("^.{3}$", true, &[0xff, 0xfe, 0xfd], true),
            ("^(?!x).{3}$", true, &[0xff, 0xfe, 0xfd], true),
        ];
        for (pattern, caseless, text, want) in table {
            let compiled = Pattern::compile(pattern, *caseless).unwrap();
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
        let compile = |caseless| Pattern::compile("^once", caseless).unwrap();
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
            Pattern::compile("a(b", true)
                .unwrap_err()
                .contains("unclosed group")
        );
        assert!(Pattern::compile(&"a".repeat(MAX_PATTERN + 1), true).is_err());
        assert!(Pattern::compile("((a{1000}){1000}){1000}", true).is_err());
        assert!(Pattern::compile(r"(x\g<1>?\g<1>?\g<1>?\g<1>?)", true).is_err());
    }

    #[test]
    fn a_pattern_that_explodes_gives_up() {
        let pattern = Pattern::compile(r"^(a+)+\1(?<!a)$", true).unwrap();
        assert_eq!(pattern.is_match(&[b'a'; 60]), None);
    }
}
