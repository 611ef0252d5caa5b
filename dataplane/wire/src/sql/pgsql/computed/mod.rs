//! Finds the dynamic SQL whose computed parts can be code.
//!
//! The body's expressions are evaluated with marks in place of unknown values. An unquoted text can
//! end its statement and begin another, wherever it stands. It may then do what no question shows,
//! such as LOAD, and so may a function whose name is computed.

mod expression;
mod places;
#[cfg(test)]
mod tests;
mod text;

use std::collections::{HashMap, HashSet};

use self::expression::{TOKEN_COST, VALUE_TYPES};
use self::text::{ANY_TEXT, NO_CODE, Text};
use super::functions;
use crate::sql::code::{Cursor, Word};
use crate::sql::keyword::is_among;
use crate::sql::token::Token;

/// The most bytes that are copied for one body. A body that needs more counts as running any code.
const BUDGET: usize = 4 << 20;

/// The reserved words whose values are no code.
const VALUE_WORDS: &str = "current_date current_schema current_timestamp current_user session_user";
/// The variables that describe a trigger's event, apart from `TG_ARGV`.
const TRIGGER_VARIABLES: &str = "tg_event tg_level tg_name tg_nargs tg_op tg_relid tg_relname \
    tg_table_name tg_table_schema tg_tag tg_when";

/// What the dynamic SQL of a body may do beyond what its literals show.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct Findings {
    /// A computed part is an unquoted text, or the name of a called function.
    pub(super) runs_foreign_code: bool,
    /// A computed name may be `pg_prepared_statements`.
    pub(super) lists_statements: bool,
}

/// Examines the dynamic SQL in `words`. `values` are the arguments and the fields, such as `$1`,
/// `new.id` or `tg_argv`, that the catalog knows to hold no code.
pub(super) fn examine<'w>(words: &'w [Word<'w>], values: &str) -> Findings {
    let mut body = Body {
        values: values.split(' ').map(str::to_owned).collect(),
        ..Body::default()
    };
    // In a loop, a statement also sees what later ones have assigned.
    let is_complete = (0..2).all(|_| body.run(words).is_some());
    body.findings.runs_foreign_code |= !is_complete;
    body.findings
}

/// An IF, a CASE or a loop that has not ended yet.
struct Branch<'w> {
    kind: &'w str,
    /// A loop's counter, or the fields of its record.
    locals: HashMap<String, Text>,
}

/// The state of the evaluation. Its methods return `None` when a limit is exceeded.
#[derive(Default)]
struct Body<'w> {
    variables: HashMap<&'w str, Text>,
    /// The variables, arguments and fields whose types show that they hold no code.
    values: HashSet<String>,
    branches: Vec<Branch<'w>>,
    /// The variable that is being assigned, until its expression reads it.
    target: Option<&'w str>,
    spent: usize,
    depth: usize,
    findings: Findings,
}

impl<'w> Body<'w> {
    fn spend(&mut self, bytes: usize) -> Option<()> {
        self.spent = self.spent.saturating_add(bytes);
        (self.spent <= BUDGET).then_some(())
    }

    fn run(&mut self, words: &'w [Word<'w>]) -> Option<()> {
        let mut is_declaring = false;
        // The list of the SELECT that begins the statement.
        let mut selected = None;
        let mut has_outputs = false;
        let mut locals = HashMap::new();
        self.branches.clear();
        for here in Cursor::all(words) {
            let has_label = here.is(-1, b'>') && here.is(-2, b'>') && here.is(-4, b'<');
            let is_first = here.is(-1, b';')
                || has_label
                || is_among(here.word(-1), "begin declare else loop then");
            match if here.is(-1, b'.') { "" } else { here.word(0) } {
                "declare" => is_declaring = true,
                "begin" => is_declaring = false,
                "call" | "get" if is_first => has_outputs = true,
                "select" | "with" if is_first => selected = select_list(here),
                "for" | "foreach" if is_first => locals = self.begin_loop(here.after(1))?,
                kind @ ("case" | "if" | "loop") if here.word(-1) == "end" => {
                    // A CASE that was an expression has no such end.
                    while self.branches.pop().is_some_and(|open| open.kind != kind) {}
                }
                kind @ ("case" | "if" | "loop") if is_first || kind == "loop" => {
                    let locals = std::mem::take(&mut locals);
                    self.branches.push(Branch { kind, locals });
                }
                "into" if !is_among(here.word(-1), "insert merge") => {
                    let first = here.after(1).skip(|next| next.word(0) == "strict");
                    let last = first.skip(|next| next.is(0, b',') || next.is(1, b','));
                    // `SELECT INTO a, b …` has its list behind the variables.
                    let list = selected.take().map(|list| match list.word(0) {
                        "into" => last.after(1),
                        _ => list,
                    });
                    self.assign_all(first, list)?;
                }
                "execute" if is_among(here.word(1), "function on procedure") => {}
                "execute" => self.execute(here.after(1))?,
                _ if here.is(0, b';') => {
                    selected = None;
                    has_outputs = false;
                }
                _ if is_declaring && is_first && !is_among(here.word(-1), "else then") => {
                    self.declare(here)?
                }
                // A procedure's OUT parameters, or the variables of GET DIAGNOSTICS.
                _ if has_outputs => self.assign_all(here, None)?,
                _ if is_first => self.assign(here)?,
                _ => {}
            }
            let runs_text = |name: &str| functions::runs_text(name.as_bytes());
            if here.is(1, b'(') && here.name(0).is_some_and(runs_text) {
                for text in self.list(here.after(2))? {
                    self.judge(&text)?;
                }
            }
        }
        Some(())
    }

    fn declare(&mut self, variable: Cursor<'w>) -> Option<()> {
        let name = variable.name(0).unwrap_or_default();
        let kind = variable.after(1).skip(|next| next.word(0) == "constant");
        if is_among(kind.word(0), VALUE_TYPES) && !kind.is(1, b'.') {
            self.values.insert(name.into());
        } else {
            self.values.remove(name);
        }
        let is_before_value = |next: &Cursor<'_>| {
            next.is(0, b';') || next.is(0, b'=') || is_among(next.word(0), "default for")
        };
        let operator = kind.skip(|next| !is_before_value(next));
        let text = if operator.is(0, b';') {
            Text::default()
        } else {
            self.expression(operator.after(1))?.0
        };
        // The second pass keeps what the first has assigned.
        let earlier = self.variables.remove(name).unwrap_or_default();
        self.variables.insert(name, text.or(earlier));
        Some(())
    }

    /// Follows the statement at `variable`, if it is an assignment.
    fn assign(&mut self, variable: Cursor<'w>) -> Option<()> {
        self.forget_fields(variable.name(0).unwrap_or_default())?;
        let mut operator = variable.after(1);
        if operator.is(0, b'[') {
            operator = operator.skip(|next| !next.is(-1, b']') && !next.is(0, b';'));
            self.spend(TOKEN_COST * (operator.at - variable.at))?;
        }
        let operator = operator.skip(|next| next.is(0, b':'));
        let Some(name) = variable.name(0).filter(|_| operator.is(0, b'=')) else {
            return Some(());
        };
        let mut earlier = self.variable(name)?;
        self.target = Some(name);
        let text = self.expression(operator.after(1))?.0;
        // The new text has the earlier one, but may have quoted it only in this branch.
        let is_continued = self.target.take().is_none();
        if is_continued && (self.branches.is_empty() || !earlier.has(&[ANY_TEXT])) {
            earlier = Text::default();
        }
        self.variables.insert(name, text.or(earlier));
        Some(())
    }

    /// Assigns the expressions of the list at `selected`, or else unknown texts, to the variables
    /// of the list at `variable`.
    fn assign_all(&mut self, mut variable: Cursor<'w>, selected: Option<Cursor<'w>>) -> Option<()> {
        let mut texts = match selected {
            Some(list) => self.list(list)?.into_iter(),
            None => Vec::new().into_iter(),
        };
        while let Some(name) = variable.name(0) {
            let text = texts.next().filter(|text| !text.main.is_empty());
            let text = text.unwrap_or_else(|| Text::of(ANY_TEXT));
            self.forget_fields(name)?;
            let earlier = self.variable(name)?;
            self.variables.insert(name, text.or(earlier));
            if !variable.is(1, b',') {
                break;
            }
            variable = variable.after(2);
        }
        Some(())
    }

    /// Assigns the variables of the FOR or FOREACH before `variable`, and returns the loop's locals.
    fn begin_loop(&mut self, variable: Cursor<'w>) -> Option<HashMap<String, Text>> {
        let name = variable.name(0).unwrap_or_default();
        let head = variable.nearby().take_while(|next| next.word(0) != "loop");
        let head = Vec::from_iter(head);
        self.spend(head.len())?;
        // The lexer gives the first dot of `1..9` to the number.
        let is_range = head.iter().any(|next| {
            next.is(0, b'.') && (next.is(-1, b'.') || matches!(next.token(-1), Token::Number(_)))
        });
        if is_range {
            return Some([(name.into(), Text::of(NO_CODE))].into());
        }
        let source = head.iter().find(|next| next.word(-1) == "in");
        let selected = source.and_then(|source| match source.word(0) {
            "array" => Some(source.after(1)),
            _ => select_list(*source),
        });
        self.assign_all(variable, selected)?;
        let mut fields = HashMap::<String, Text>::new();
        for (column, text) in selected.map_or(Some(Vec::new()), |list| self.columns(list))? {
            let field = fields.entry(format!("{name}.{column}")).or_default();
            *field = text.or(std::mem::take(field));
        }
        fields.retain(|_, text| !text.main.is_empty());
        Some(fields)
    }

    /// Forgets what a loop has put into the fields of `record`.
    fn forget_fields(&mut self, record: &str) -> Option<()> {
        let is_field = |name: &str| name.split_once('.').is_some_and(|(row, _)| row == record);
        let mut seen = 0;
        for branch in &mut self.branches {
            seen += branch.locals.len() + 1;
            branch.locals.retain(|name, _| !is_field(name));
        }
        self.spend(seen)
    }

    fn variable(&mut self, name: &str) -> Option<Text> {
        let local = (self.branches.iter().rev()).find_map(|branch| branch.locals.get(name));
        // An event trigger's rows have this name quoted.
        let is_value = self.values.contains(name) || name.ends_with(".object_identity");
        let text = match local.or(self.variables.get(name)) {
            _ if is_value || is_among(name, VALUE_WORDS) => Text::of(NO_CODE),
            Some(text) => text.clone(),
            None if is_among(name, "false null true") => Text::default(),
            // The prefix tells that the name is none of the server's own.
            None if is_among(name, TRIGGER_VARIABLES) => Text::of(format!("tg_{NO_CODE}")),
            None => Text::of(ANY_TEXT),
        };
        self.spend(text.size() + self.branches.len())?;
        Some(text)
    }

    fn execute(&mut self, expression: Cursor<'w>) -> Option<()> {
        let text = self.expression(expression)?.0;
        // The command comes from an assignment that was not understood.
        self.findings.runs_foreign_code |= text.all().any(String::is_empty);
        self.judge(&text)
    }

    fn judge(&mut self, text: &Text) -> Option<()> {
        self.spend(text.size())?;
        (text.all()).for_each(|text| places::judge(text, &mut self.findings));
        Some(())
    }
}

/// The list that yields all rows of the query at `start`, if it has one.
fn select_list(start: Cursor<'_>) -> Option<Cursor<'_>> {
    let first = start.after(usize::from(start.is(0, b'(')));
    is_among(first.word(0), "select with").then_some(())?;
    let mut list = None;
    let mut depth = 0;
    for here in first.nearby() {
        depth += i32::from(here.is(0, b'(')) - i32::from(here.is(0, b')'));
        match here.word(0) {
            "select" if depth == 0 => list = list.or(Some(here.after(1))),
            "returning" | "union" if depth <= 0 => return None,
            word if word == "loop" || here.is(0, b';') => return list,
            _ => {}
        }
    }
    None
}
