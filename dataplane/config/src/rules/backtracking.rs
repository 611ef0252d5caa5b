//! Patterns with look-around or back-references.
//!
//! The engine gives up at a step limit, and the statement is then refused. Ordinary statements stay
//! clear of that: the limit grows with the text, and a linear-time *outline* of the pattern rules
//! out most texts without a step.

use std::borrow::Cow;
use std::ops::ControlFlow;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use fancy_regex::{Assertion, Expr, Regex, RegexBuilder};
use tracing::warn;

use super::pattern::{Groups, SIZE_LIMIT, translate};

/// The step limits of one match. A text gets the first that has [`STEPS_PER_BYTE`] for it, or else
/// the last.
const STEP_LIMITS: [usize; 3] = [100_000, 1_000_000, 10_000_000];
/// A search that never returns to a byte takes one or two steps for it.
const STEPS_PER_BYTE: usize = 10;
/// The maximum number of matches in one text. Each match has its own step limit.
const MATCH_LIMIT: usize = 1000;
/// The size limit of a pattern, in instructions. Its calls of groups are inlined, so a short pattern
/// could grow without bound.
const PROGRAM_LIMIT: usize = 100_000;

/// A compiled pattern of the backtracking engine.
#[derive(Debug)]
pub(super) struct Backtracking {
    /// The engine with the lowest step limit. The library fixes the limit when it compiles.
    regex: Regex,
    /// The engines with the other limits, compiled on first use.
    for_long_texts: [OnceLock<Option<Regex>>; STEP_LIMITS.len() - 1],
    caseless: bool,
    /// Matches every text that the pattern matches.
    outline: Option<regex::Regex>,
    /// The warning about the step limit has been logged.
    warned: AtomicBool,
}

impl Backtracking {
    /// `None` if the engine refuses `text`.
    pub(super) fn compile(text: &str, caseless: bool) -> Option<Self> {
        let source = anchored(&translate(&latin1(text.as_bytes())));
        Some(Self {
            regex: build(&source, caseless, STEP_LIMITS[0])?,
            for_long_texts: Default::default(),
            caseless,
            outline: outline(&source, caseless),
            warned: AtomicBool::new(false),
        })
    }

    /// The number of capture groups.
    pub(super) fn groups(&self) -> usize {
        self.regex.captures_len() - 1
    }

    /// See [`Pattern::is_match`](super::pattern::Pattern::is_match).
    pub(super) fn is_match(&self, text: &[u8]) -> Option<bool> {
        let wide = latin1(text);
        if (self.outline.as_ref()).is_some_and(|outline| !outline.is_match(&wide)) {
            return Some(false);
        }
        let found = self.engine_for(text).is_match(&*wide).ok();
        if found.is_none() && !self.warned.swap(true, Ordering::Relaxed) {
            warn!(
                pattern = self.regex.as_str(),
                bytes = text.len(),
                "a rule's pattern gave up at its step limit, so the statement is refused"
            );
        }
        found
    }

    /// See [`Pattern::for_each_match`](super::pattern::Pattern::for_each_match).
    pub(super) fn for_each_match(
        &self,
        text: &[u8],
        mut each: impl FnMut(&Groups) -> ControlFlow<()>,
    ) -> bool {
        let wide = latin1(text);
        // A non-ASCII byte of `text` takes two bytes in `wide`, so offsets must be mapped back.
        let doubled = wide.char_indices().filter(|(_, sign)| !sign.is_ascii());
        let doubled: Vec<usize> = doubled.map(|(at, _)| at).collect();
        let narrow = |at: usize| at - doubled.partition_point(|other| *other < at);
        for (count, found) in self.engine_for(text).captures_iter(&*wide).enumerate() {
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

    fn engine_for(&self, text: &[u8]) -> &Regex {
        let steps = text.len().saturating_mul(STEPS_PER_BYTE);
        let too_low = STEP_LIMITS.partition_point(|limit| *limit < steps);
        match too_low.min(STEP_LIMITS.len() - 1) {
            0 => &self.regex,
            at => self.for_long_texts[at - 1]
                .get_or_init(|| build(self.regex.as_str(), self.caseless, STEP_LIMITS[at]))
                .as_ref()
                .unwrap_or(&self.regex),
        }
    }
}

fn build(source: &str, caseless: bool, step_limit: usize) -> Option<Regex> {
    RegexBuilder::new(source)
        .case_insensitive(caseless)
        .backtrack_limit(step_limit)
        .delegate_size_limit(SIZE_LIMIT)
        .max_prog_size(PROGRAM_LIMIT)
        .build()
        .ok()
}

/// Tries a leading `.*` only where the search or a line begins, as PCRE does (pcre2perform,
/// "Processing time"). From every byte, it would take quadratic time to find the same match.
fn anchored(source: &str) -> String {
    match source.strip_prefix(".*") {
        Some(rest) if !rest.starts_with(['?', '+']) => format!(r"(?:\G|(?m:^)){source}"),
        _ => source.to_owned(),
    }
}

/// The pattern without its conditions; `None` if it has a construct whose effect is not known here.
fn outline(source: &str, caseless: bool) -> Option<regex::Regex> {
    let flags = if caseless { "(?i)" } else { "" };
    let tree = Expr::parse_tree(&format!("{flags}{source}")).ok()?;
    let mut builder = regex::RegexBuilder::new(&outline_of(&tree.expr)?);
    builder.size_limit(SIZE_LIMIT).build().ok()
}

/// The recursion is safe because the parser limits the depth of `expr`.
fn outline_of(expr: &Expr) -> Option<String> {
    let each = |parts: &[Expr]| parts.iter().map(outline_of).collect::<Option<Vec<_>>>();
    Some(match expr {
        Expr::Any { .. }
        | Expr::Literal { .. }
        | Expr::Delegate { .. }
        | Expr::Assertion(Assertion::StartText | Assertion::EndText) => {
            let mut text = String::new();
            expr.to_str(&mut text, 0);
            text
        }
        Expr::Empty
        | Expr::Assertion(_)
        | Expr::LookAround(..)
        | Expr::KeepOut
        | Expr::ContinueFromPreviousMatchEnd => String::new(),
        Expr::Backref { .. } => "(?s:.*)".into(),
        Expr::Concat(parts) => each(parts)?.concat(),
        Expr::Alt(parts) => format!("(?:{})", each(parts)?.join("|")),
        Expr::Group(inner) => outline_of(inner)?,
        Expr::AtomicGroup(inner) => outline_of(inner)?,
        Expr::Repeat { child, lo: 0, .. } => format!("(?:{})*", outline_of(child)?),
        Expr::Repeat { child, .. } => format!("(?:{})+", outline_of(child)?),
        _ => return None,
    })
}

/// Decodes bytes as Latin-1, because the engine accepts only `str`. Pattern and text are converted
/// alike.
fn latin1(bytes: &[u8]) -> Cow<'_, str> {
    match std::str::from_utf8(bytes) {
        Ok(text) if text.is_ascii() => Cow::Borrowed(text),
        _ => Cow::Owned(bytes.iter().map(|byte| char::from(*byte)).collect()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_statements_are_decided() {
        let ids = "100000,".repeat(20_000);
        let update = format!("UPDATE t SET a = id IN ({ids}1)");
        let select = format!("SELECT a FROM t WHERE id IN ({ids}1)");
        for (pattern, start, end, is_match) in [
            ("^UPDATE(?:(?!WHERE).)*$", &update, "", true),
            ("^UPDATE(?:(?!WHERE).)*$", &update, " WHERE b", false),
            ("(?<![a-z_])salaries", &select, " OR salaries", true),
            ("(?<![a-z_])salaries", &select, " OR old_salaries", false),
            (".*(?<!FOR )UPDATE", &select, " FOR UPDATE", false),
            (r"FROM.*IN.*(?<!\w)secrets", &select, "", false),
            (r"\b(\w+) = \1\b", &select, " OR 1 = 1", true),
        ] {
            let compiled = Backtracking::compile(pattern, true).unwrap();
            let found = compiled.is_match(format!("{start}{end}").as_bytes());
            assert_eq!(found, Some(is_match), "{pattern} before {end}");
        }
    }

    #[test]
    fn the_outline_and_the_anchor_change_no_match() {
        #[rustfmt::skip]
        const PARTS: [&str; 20] = [
            ".*", ".*?", "a", "B", "[^a]", "|", "^", "$", r"\b", r"\1", "(a|b)", "(?i:b)", "(?-i)", "(?s)",
            "(?=a)", "(?!b)", "(?<!a)", "(?>a*)", "b{2}", "(?m:$)",
        ];
        bolero::check!()
            .with_type::<([u8; 4], [u8; 6], bool)>()
            .for_each(|&(parts, text, caseless)| {
                let source = parts
                    .map(|at| PARTS[usize::from(at) % PARTS.len()])
                    .concat();
                let text = text.map(|at| b"aAbB \n"[usize::from(at) % 6]);
                let Some(plain) = build(&source, caseless, STEP_LIMITS[0]) else {
                    return;
                };
                let wide = latin1(&text);
                let matches = plain.find_iter(&*wide);
                let expected: Vec<_> = matches.map(|found| found.unwrap().range()).collect();

                let pattern = Backtracking::compile(&source, caseless).unwrap();
                let mut found = Vec::new();
                assert!(pattern.for_each_match(&text, |groups| {
                    found.extend(groups[0].clone());
                    ControlFlow::Continue(())
                }));
                assert_eq!(found, expected, "{source} on {wide:?}");
                let is_match = pattern.is_match(&text);
                assert_eq!(is_match, Some(!found.is_empty()), "{source} on {wide:?}");
            });
    }
}
