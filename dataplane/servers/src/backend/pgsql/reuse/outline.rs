//! Finds the tables of a query, and the values that may be its keys.

use std::ops::Range;
use std::sync::Arc;

use quorumsql_wire::sql::LexemeKind;

use super::tokens::{Tokens, parameter_bit};
use super::write::{self, WriteKind};

const INT4: u32 = 23;
const INT8: u32 = 20;
/// Lets the server infer a parameter's type, as it does for a string.
pub(super) const INFERRED: u32 = 0;

/// The roles of a template's parameters.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct Parameters {
    pub(super) count: usize,
    /// One bit for each parameter that is compared with a column, the lowest for `$1`.
    pub(super) keys: u64,
    /// A parameter is a `LIMIT` or an `OFFSET`.
    pub(super) has_limit: bool,
    /// Set for a write, whose other parameters are the values that it stores.
    pub(super) write: Option<WriteKind>,
}

/// A literal that may be a key.
#[derive(PartialEq, Eq, Debug)]
pub(super) struct Literal<'a> {
    pub(super) span: Range<usize>,
    /// The type that the server's parser gives the literal.
    pub(super) oid: u32,
    pub(super) value: &'a str,
}

impl<'a> Literal<'a> {
    /// The `token` at the offset `start`, if it is an integer or a string without escapes.
    pub(super) fn of(token: &'a str, start: usize) -> Option<Self> {
        let (oid, value) = match token.parse::<i64>() {
            Ok(number) if i32::try_from(number).is_ok() => (INT4, token),
            Ok(_) => (INT8, token),
            Err(_) => {
                let inner = token.strip_prefix('\'')?.strip_suffix('\'')?;
                if inner.contains(['\'', '\\']) {
                    return None;
                }
                (INFERRED, inner)
            }
        };
        Some(Self {
            span: start..start + token.len(),
            oid,
            value,
        })
    }
}

/// The tables of a query, and the values that its conditions compare with columns.
#[derive(PartialEq, Eq, Debug, Default)]
pub(super) struct Outline<'a> {
    pub(super) tables: Arc<[String]>,
    pub(super) literals: Vec<Literal<'a>>,
    pub(super) parameters: Parameters,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Clause {
    /// In `FROM`, where a table comes next.
    BeforeTable,
    AfterTable,
    /// `WHERE` or `ON`.
    Condition,
    /// `LIMIT` or `OFFSET`.
    Limit,
    Other,
}

/// The state within one pair of parentheses.
#[derive(Clone, Copy, Debug)]
struct Level {
    clause: Clause,
    /// Keywords begin clauses here. In an expression they do not, as in `extract(day FROM at)`.
    has_clauses: bool,
    /// The level is part of an expression that the server may match with another, as it does with
    /// those of `GROUP BY`. Two parameters never match.
    is_in_expression: bool,
}

impl Level {
    /// The level that a parenthesis opens.
    fn open(&mut self) -> Self {
        let inner = match self.clause {
            Clause::BeforeTable | Clause::Condition => Self {
                has_clauses: self.clause == Clause::BeforeTable,
                ..*self
            },
            _ => Self {
                clause: Clause::Other,
                has_clauses: false,
                is_in_expression: true,
            },
        };
        if self.clause == Clause::BeforeTable {
            self.clause = Clause::AfterTable;
        }
        inner
    }

    /// The clause that the token `at` begins, if any.
    fn clause_of(self, text: &Tokens<'_>, at: usize) -> Option<Clause> {
        const OTHERS: [&str; 10] = [
            "for",
            "group",
            "having",
            "window",
            "order",
            "union",
            "intersect",
            "except",
            "fetch",
            "values",
        ];
        let is = |word: &str| text.is(at, word);
        let is_in_from = matches!(self.clause, Clause::AfterTable | Clause::Condition);
        if !self.has_clauses {
            None
        } else if is_in_from && (is(",") || is("join"))
            || self.clause == Clause::Other && is("from") && !text.is(at - 1, "distinct")
        {
            Some(Clause::BeforeTable)
        } else if is("where") || is_in_from && is("on") {
            Some(Clause::Condition)
        } else if is("limit") || is("offset") {
            Some(Clause::Limit)
        } else {
            OTHERS.into_iter().any(is).then_some(Clause::Other)
        }
    }
}

impl<'a> Outline<'a> {
    /// `None` if a parameter is no key, limit or stored value, or if a name may be no table's.
    pub(super) fn of(sql: &'a str) -> Option<Self> {
        let (outline, has_with) = Self::read(sql)?;
        (!has_with).then_some(outline)
    }

    /// The names of the tables and views in `sql`, among which may be those of its `WITH` queries.
    pub(super) fn tables_of(sql: &'a str) -> Arc<[String]> {
        Self::read(sql).map_or_else(Arc::default, |(outline, _)| outline.tables)
    }

    /// Also returns whether the text has a `WITH`.
    fn read(sql: &'a str) -> Option<(Self, bool)> {
        let mut has_with = false;
        let text = Tokens::of(sql);
        if let Some(kind) = WriteKind::of(&text) {
            return Some((write::outline(&text, kind)?, false));
        }
        let mut outline = Self::default();
        let mut tables = Vec::new();
        let mut outer = Vec::new();
        let mut level = Level {
            clause: Clause::Other,
            has_clauses: false,
            is_in_expression: false,
        };
        let mut at = 0;
        while let Some(token) = text.all.get(at) {
            let is_label = at > 0 && (text.is(at - 1, ".") || text.is(at - 1, "as"));
            let compares = level.clause == Clause::Condition && !level.is_in_expression;
            match token.kind {
                LexemeKind::Symbol(b'(' | b'[') => {
                    let inner = level.open();
                    outer.push(std::mem::replace(&mut level, inner));
                }
                LexemeKind::Symbol(b')' | b']') => level = outer.pop()?,
                LexemeKind::Symbol(b'$') if level.clause == Clause::Limit => {
                    outline.add_parameter(text.text(at))?;
                    outline.parameters.has_limit = true;
                }
                LexemeKind::Symbol(b'$') => return None,
                LexemeKind::Word if is_label => {}
                LexemeKind::Word if text.is(at, "with") => has_with = true,
                LexemeKind::Word if text.is(at, "table") => {
                    (level.clause, level.has_clauses) = (Clause::BeforeTable, true);
                }
                LexemeKind::Word if text.is(at, "select") => {
                    (level.clause, level.has_clauses) = (Clause::Other, true);
                }
                LexemeKind::Word | LexemeKind::Quoted if level.clause == Clause::BeforeTable => {
                    at = Self::add_table(&mut tables, &text, at, &mut level)?;
                }
                LexemeKind::Word | LexemeKind::Symbol(b',' | b'=') => {
                    if let Some((values, last)) =
                        compares.then(|| text.compared_values(at)).flatten()
                    {
                        outline.add_keys(&text, &values)?;
                        at = last;
                    } else if let Some(clause) = level.clause_of(&text, at) {
                        level.clause = clause;
                    }
                }
                _ => {}
            }
            at += 1;
        }
        outline.tables = tables.into();
        Some((outline, has_with))
    }

    /// Takes the name that begins `at`, and returns its last token.
    fn add_table(
        tables: &mut Vec<String>,
        text: &Tokens<'a>,
        at: usize,
        level: &mut Level,
    ) -> Option<usize> {
        if text.is(at, "only") || text.is(at, "lateral") {
            return Some(at);
        }
        let (name, last) = text.name(at)?;
        let is_function = text.is(last + 1, "(");
        if !is_function && !tables.iter().any(|known| known == name) {
            tables.push(name.into());
        }
        level.clause = Clause::AfterTable;
        Some(last)
    }

    /// Takes the tokens with these indexes.
    pub(super) fn add_keys(&mut self, text: &Tokens<'a>, values: &[usize]) -> Option<()> {
        for &at in values {
            if text.all[at].kind == LexemeKind::Symbol(b'$') {
                self.parameters.keys |= self.add_parameter(text.text(at))?;
            } else {
                self.literals
                    .extend(Literal::of(text.text(at), text.all[at].span.start));
            }
        }
        Some(())
    }

    /// Counts a parameter such as `$2`, and returns its bit.
    pub(super) fn add_parameter(&mut self, token: &str) -> Option<u64> {
        let bit = parameter_bit(token)?;
        let number = bit.trailing_zeros() as usize + 1;
        self.parameters.count = self.parameters.count.max(number);
        Some(bit)
    }
}
