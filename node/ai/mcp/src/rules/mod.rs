//! MCP query rules. One pure function evaluates them, for calls and for `EXPLAIN MCP RULES`.

mod explain;
#[cfg(test)]
mod tests;

use quorumsql_ai_sql::dialect::dialect;
use quorumsql_ai_tool::{glob, plain_name};
use quorumsql_proto::ai;
use quorumsql_wire::sql::{Dialect, fold};
use regex::{Captures, Regex, RegexBuilder};
use regex_syntax::ast::ErrorKind;
use regex_syntax::ast::parse::Parser;

pub use self::explain::explain;

/// The verdict in the audit for a call that was not allowed.
pub(crate) const BLOCK: &str = "block";

/// The most memory that one compiled pattern takes.
const MAX_PATTERN_BYTES: usize = 1 << 20;
/// The longest text that a rule may make.
const MAX_SUBJECT_BYTES: usize = 1 << 20;

/// Checks that all rules compile. The error names the first rule that does not.
pub fn check(rules: &[ai::Rule]) -> Result<(), String> {
    Rules::compile(rules).map(drop)
}

/// The active rules with their compiled patterns, in the order of their ids.
#[derive(Debug)]
pub(crate) struct Rules(Vec<(ai::Rule, Option<Regex>)>);

/// The facts of a call that rules match on.
#[derive(Clone, Debug)]
pub(crate) struct RuleInput<'a> {
    /// The MCP user.
    pub user: &'a str,
    /// The tool's name, with dots or without.
    pub tool: &'a str,
    /// The target of the tool, or of a retrieval source.
    pub target: Option<&'a ai::Target>,
    /// The argument `schema`, or the schema of a retrieval source.
    pub schema: Option<&'a str>,
    pub subject: Subject<'a>,
}

/// The text that a rule's `match_pattern` is applied to.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Subject<'a> {
    /// The argument `sql`.
    Sql(&'a str),
    /// The arguments of a tool without `sql`, as JSON with sorted keys and no blanks.
    Arguments(&'a str),
}

/// The final decision of the rules.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) enum Action {
    /// The call runs.
    #[default]
    Run,
    /// The call is refused with this text, by this rule or by the default policy.
    Block(Option<i64>, String),
    /// The call is answered with this text, and nothing runs.
    Answer(String),
}

/// The result of evaluating the rules for one call.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Verdict {
    pub action: Action,
    /// The ids of the rules that matched.
    pub matched: Vec<i64>,
    /// The last rule that changed the subject, and the new subject.
    pub rewritten: Option<(i64, String)>,
    /// The lowest `timeout_ms` of the matched rules.
    pub timeout_ms: Option<u64>,
    /// The lowest `max_rows` of the matched rules.
    pub max_rows: Option<u64>,
    /// The lowest `max_bytes` of the matched rules.
    pub max_bytes: Option<u64>,
    /// The lowest `max_cost` of the matched rules.
    pub max_cost: Option<u64>,
    /// The `log` of the last matched rule that sets it.
    pub log: Option<bool>,
}

impl Verdict {
    /// The name of the verdict in the audit and in statistics.
    pub(crate) fn word(&self) -> &'static str {
        match self.action {
            Action::Block(..) => BLOCK,
            Action::Answer(_) => "answer",
            Action::Run if self.rewritten.is_some() => "rewrite",
            Action::Run if self.timeout_ms.is_some() => "timeout",
            Action::Run => "allow",
        }
    }

    /// Adds the verdict on another part of the same call. Returns whether that part runs with this
    /// verdict's arguments; only then do its limits count.
    pub(crate) fn merge(&mut self, other: &Self) -> bool {
        self.matched.extend(&other.matched);
        self.matched.sort_unstable();
        self.matched.dedup();
        self.log = self.log.into_iter().chain(other.log).min();
        let runs = other.action == Action::Run && other.new_subject() == self.new_subject();
        if runs {
            self.lower_limits([
                other.timeout_ms,
                other.max_rows,
                other.max_bytes,
                other.max_cost,
            ]);
        }
        runs
    }

    fn new_subject(&self) -> Option<&str> {
        self.rewritten.as_ref().map(|(_, subject)| subject.as_str())
    }

    fn lower_limits(&mut self, [timeout_ms, max_rows, max_bytes, max_cost]: [Option<u64>; 4]) {
        for (limit, given) in [
            (&mut self.timeout_ms, timeout_ms),
            (&mut self.max_rows, max_rows),
            (&mut self.max_bytes, max_bytes),
            (&mut self.max_cost, max_cost),
        ] {
            *limit = limit.iter().copied().chain(given.filter(|&n| n > 0)).min();
        }
    }
}

/// The outcome of one rule, for EXPLAIN.
#[derive(Clone, Copy, Debug)]
enum Step<'a> {
    /// The rule's `flagIN` differs from the current flag, which is given here.
    OtherChain(i64),
    /// The rule's column of this name does not match the call.
    NoMatch(&'static str),
    /// The rule matched. The text is the subject after the rule's rewriting.
    Matched(&'a str),
}

impl Rules {
    /// Compiles the patterns.
    pub(crate) fn compile(rules: &[ai::Rule]) -> Result<Self, String> {
        let compile = |rule: &ai::Rule| {
            let pattern =
                pattern(rule).map_err(|why| format!("rule_id {}: {why}", rule.rule_id))?;
            Ok((rule.clone(), pattern))
        };
        rules
            .iter()
            .map(compile)
            .collect::<Result<_, _>>()
            .map(Self)
    }

    /// Evaluates the rules for a call. With `block_by_default`, the call runs only if a rule with
    /// `apply` matches.
    pub(crate) fn evaluate(&self, input: &RuleInput<'_>, block_by_default: bool) -> Verdict {
        self.trace(input, block_by_default, &mut |_, _| {})
    }

    fn trace(
        &self,
        input: &RuleInput<'_>,
        block_by_default: bool,
        observe: &mut dyn FnMut(&ai::Rule, Step<'_>),
    ) -> Verdict {
        let mut verdict = Verdict::default();
        let mut subject = if self.0.is_empty() {
            String::new()
        } else {
            input.folded()
        };
        let mut flag = 0;
        for (rule, pattern) in &self.0 {
            if rule.flag_in != flag {
                observe(rule, Step::OtherChain(flag));
                continue;
            }
            if let Some(column) = input.mismatch(rule, pattern.as_ref(), &subject) {
                observe(rule, Step::NoMatch(column));
                continue;
            }
            verdict.matched.push(rule.rule_id);
            if !rule.shadow {
                verdict.action = act(rule, pattern.as_ref(), input, &mut subject, &mut verdict);
                flag = rule.flag_out.unwrap_or(flag);
            }
            observe(rule, Step::Matched(&subject));
            if !rule.shadow && (rule.apply || verdict.action != Action::Run) {
                return verdict;
            }
        }
        if block_by_default {
            verdict.action = Action::Block(None, "no rule allows this call".into());
        }
        verdict
    }
}

/// Applies the actions of a rule that has matched.
fn act(
    rule: &ai::Rule,
    pattern: Option<&Regex>,
    input: &RuleInput<'_>,
    subject: &mut String,
    verdict: &mut Verdict,
) -> Action {
    let block = |text: &str| Action::Block(Some(rule.rule_id), text.into());
    verdict.lower_limits([
        rule.timeout_ms,
        rule.max_rows,
        rule.max_bytes,
        rule.max_cost,
    ]);
    verdict.log = rule.log.or(verdict.log);
    if let Some(text) = &rule.error_msg {
        return block(text);
    }
    if let Some(text) = &rule.ok_msg {
        return Action::Answer(text.clone());
    }
    if let (Some(pattern), Some(replacement)) = (pattern, &rule.replace_pattern) {
        match replace(pattern, subject, replacement, rule.global) {
            None => return block("the rewritten call is longer than 1 MiB"),
            Some(new) if new == *subject => {}
            Some(new) => {
                verdict.rewritten = Some((rule.rule_id, new.clone()));
                *subject = new;
            }
        }
    }
    let is_sql = matches!(input.subject, Subject::Sql(_));
    if rule.require_where && is_sql && !fold(subject, input.dialect()).has_where {
        return block("the statement needs a WHERE clause");
    }
    Action::Run
}

impl RuleInput<'_> {
    /// The dialect of the target; MySQL for a call without one.
    pub(crate) fn dialect(&self) -> Dialect {
        self.target.map_or(Dialect::Mysql, dialect)
    }

    fn folded(&self) -> String {
        match self.subject {
            Subject::Sql(sql) => fold(sql, self.dialect()).text,
            Subject::Arguments(json) => json.into(),
        }
    }

    /// The schema in which the call looks for names.
    pub(crate) fn effective_schema(&self) -> &str {
        match (self.schema, self.target, self.dialect()) {
            (Some(schema), ..) => schema,
            (None, None, _) => "",
            (None, Some(_), Dialect::Pgsql) => "public",
            (None, Some(target), Dialect::Mysql) => &target.default_schema,
        }
    }

    /// The name of the first column of `rule` that does not match the call.
    fn mismatch(
        &self,
        rule: &ai::Rule,
        pattern: Option<&Regex>,
        subject: &str,
    ) -> Option<&'static str> {
        let differs = |column: &Option<String>, fits: &dyn Fn(&str) -> bool| {
            column.as_deref().is_some_and(|wanted| !fits(wanted))
        };
        let is_schema = |wanted: &str| match self.dialect() {
            Dialect::Mysql => wanted.eq_ignore_ascii_case(self.effective_schema()),
            Dialect::Pgsql => wanted == self.effective_schema(),
        };
        let target = self.target;
        Some(
            if differs(&rule.username, &|wanted| glob(wanted, self.user)) {
                "username"
            } else if differs(&rule.target_id, &|wanted| {
                target.is_some_and(|t| t.id == wanted)
            }) {
                "target_id"
            } else if differs(&rule.db_username, &|wanted| {
                target.is_some_and(|t| t.db_username == wanted)
            }) {
                "db_username"
            } else if differs(&rule.schemaname, &is_schema) {
                "schemaname"
            } else if differs(&rule.tool_name, &|wanted| {
                glob(&plain_name(wanted), &plain_name(self.tool))
            }) {
                "tool_name"
            } else if pattern.is_some_and(|p| p.is_match(subject) == rule.negate_match_pattern) {
                "match_pattern"
            } else {
                return None;
            },
        )
    }
}

fn pattern(rule: &ai::Rule) -> Result<Option<Regex>, String> {
    let Some(text) = &rule.match_pattern else {
        return match rule.replace_pattern {
            Some(_) => Err("replace_pattern needs a match_pattern".into()),
            None => Ok(None),
        };
    };
    // After folding, a line break can only be inside a literal; `.*` must not stop there.
    let built = RegexBuilder::new(text)
        .case_insensitive(rule.caseless)
        .dot_matches_new_line(true)
        .size_limit(MAX_PATTERN_BYTES)
        .build();
    built.map(Some).map_err(|error| {
        let error = error.to_string();
        let why = error.lines().last().unwrap_or_default();
        let hint = match has_look_around(text) {
            true => "; use negate_match_pattern, or two rules joined by flagOUT",
            false => "",
        };
        format!("match_pattern: {}{hint}", why.trim_start_matches("error: "))
    })
}

fn has_look_around(pattern: &str) -> bool {
    let parsed = Parser::new().parse(pattern);
    parsed.is_err_and(|error| *error.kind() == ErrorKind::UnsupportedLookAround)
}

/// `subject` with the first match replaced, or all matches; `None` if the result is too long.
fn replace(pattern: &Regex, subject: &str, replacement: &str, all: bool) -> Option<String> {
    let mut text = String::new();
    let mut copied = 0;
    for captures in pattern
        .captures_iter(subject)
        .take(if all { usize::MAX } else { 1 })
    {
        let found = captures.get(0)?;
        text.push_str(&subject[copied..found.start()]);
        expand(replacement, &captures, &mut text)?;
        copied = found.end();
    }
    text.push_str(&subject[copied..]);
    (text.len() <= MAX_SUBJECT_BYTES).then_some(text)
}

/// Appends `replacement`, in which `\1` is a group and `\\` a backslash. `$` has no special
/// meaning, because PostgreSQL's parameters begin with it.
fn expand(replacement: &str, captures: &Captures<'_>, text: &mut String) -> Option<()> {
    let mut characters = replacement.chars().peekable();
    while let Some(character) = characters.next() {
        let escaped =
            characters.next_if(|next| character == '\\' && matches!(next, '0'..='9' | '\\'));
        match escaped.and_then(|digit| digit.to_digit(10)) {
            Some(group) => text.push_str(captures.get(group as usize).map_or("", |m| m.as_str())),
            None => text.push(character),
        }
        if text.len() > MAX_SUBJECT_BYTES {
            return None;
        }
    }
    Some(())
}
