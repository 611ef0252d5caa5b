//! The statement that stands for a read: its own text, or one that serves all values of its keys.
//!
//! The text alone shows only which values may be keys. The server's plan must confirm that
//! (`explanation`).

use core::fmt::NumBuffer;
use std::borrow::Cow;
use std::ops::Range;
use std::sync::Arc;

use quorumsql_wire::sql::{Dialect, Lexeme, LexemeKind, lexemes};

/// The most parameters of a template.
const MAX_PARAMETERS: usize = u64::BITS as usize;
/// The most elements of an `IN` list of keys. Each length needs its own plan.
const MAX_LIST: usize = 16;
const INT4: u32 = 23;
const INT8: u32 = 20;
/// Lets the server infer a parameter's type, as it does for a string.
const INFERRED: u32 = 0;
/// The rest of a Bind without values, whose results are text.
pub(super) const NO_VALUES: &[u8] = &[0; 6];

/// A read as its client has sent it.
#[derive(Clone, Copy, Debug)]
pub struct SentRead<'a> {
    /// The text that is sent to servers.
    pub sql: &'a [u8],
    /// The parameter types of its Parse.
    pub types: &'a [u8],
    /// The well-formed rest of its Bind.
    pub arguments: &'a [u8],
    /// The number of values in `arguments`.
    pub values: usize,
}

/// A statement and its arguments, which together do what a [`SentRead`] does.
#[derive(Debug)]
pub struct Template<'a> {
    /// The statement's text.
    pub sql: Cow<'a, [u8]>,
    pub(super) types: Cow<'a, [u8]>,
    pub(super) arguments: Cow<'a, [u8]>,
    pub(super) parameters: Parameters,
    /// The tables and views as the text names them. Empty without parameters.
    pub(super) tables: Arc<[String]>,
}

/// The roles of a template's parameters.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct Parameters {
    pub(super) count: usize,
    /// One bit for each parameter that is compared with a column, the lowest for `$1`.
    pub(super) keys: u64,
    /// A parameter is a `LIMIT` or an `OFFSET`.
    pub(super) has_limit: bool,
}

impl<'a> SentRead<'a> {
    /// The read of a Query.
    pub fn query(sql: &'a [u8]) -> Self {
        Self {
            sql,
            types: b"",
            arguments: NO_VALUES,
            values: 0,
        }
    }
}

impl<'a> Template<'a> {
    /// The read itself.
    pub fn identical(read: SentRead<'a>) -> Self {
        Self {
            sql: read.sql.into(),
            types: read.types.into(),
            arguments: read.arguments.into(),
            parameters: Parameters::default(),
            tables: Arc::default(),
        }
    }

    /// The template for all values of the read's keys. `None` if the read has no key, or a parameter
    /// in another role. `outline` must be that of the read's text.
    pub(super) fn by_keys(read: SentRead<'a>, outline: &Outline<'_>) -> Option<Self> {
        let parameters = outline.parameters;
        if parameters.count != read.values || read.types.len() > 4 * read.values {
            return None;
        }
        if parameters.count == 0 {
            return Self::from_literals(read, outline);
        }
        Some(Self {
            parameters,
            tables: Arc::clone(&outline.tables),
            ..Self::identical(read)
        })
    }

    /// Turns the keys of a text without parameters into parameters.
    fn from_literals(read: SentRead<'a>, outline: &Outline<'_>) -> Option<Self> {
        let count = outline.literals.len();
        if !(1..=MAX_PARAMETERS).contains(&count) {
            return None;
        }
        // The formats of the results follow at most one format of values, and the count of 0.
        let ([0, 0, 0, 0, result_formats @ ..] | [0, 1, 0, 0 | 1, 0, 0, result_formats @ ..]) =
            read.arguments
        else {
            return None;
        };
        let mut sql = Vec::with_capacity(read.sql.len() + 2 * count);
        let mut types = Vec::with_capacity(4 * count);
        let values: usize = outline.literals.iter().map(|key| 4 + key.value.len()).sum();
        let mut arguments = Vec::with_capacity(4 + values + result_formats.len());
        arguments.extend_from_slice(&[0, 0, 0, count as u8]);
        let mut copied = 0;
        for (number, literal) in (1_u8..).zip(&outline.literals) {
            sql.extend_from_slice(&read.sql[copied..literal.span.start]);
            sql.push(b'$');
            sql.extend_from_slice(number.format_into(&mut NumBuffer::new()).as_bytes());
            copied = literal.span.end;
            types.extend_from_slice(&literal.oid.to_be_bytes());
            arguments.extend_from_slice(&(literal.value.len() as u32).to_be_bytes());
            arguments.extend_from_slice(literal.value.as_bytes());
        }
        sql.extend_from_slice(&read.sql[copied..]);
        arguments.extend_from_slice(result_formats);
        Some(Self {
            sql: sql.into(),
            types: types.into(),
            arguments: arguments.into(),
            parameters: Parameters {
                count,
                keys: u64::MAX >> (MAX_PARAMETERS - count),
                has_limit: false,
            },
            tables: Arc::clone(&outline.tables),
        })
    }

    /// A copy for the server's `EXPLAIN`, which outlives the client's message.
    pub(super) fn to_owned_without_values(&self) -> Template<'static> {
        Template {
            sql: self.sql.to_vec().into(),
            types: self.types.to_vec().into(),
            arguments: NO_VALUES.into(),
            parameters: self.parameters,
            tables: Arc::clone(&self.tables),
        }
    }

    /// A statement whose description fails once a column of the tables has another type. `None` if
    /// no parameter's type is inferred.
    ///
    /// The server keeps an inferred type when it analyzes a statement again, and would compare a
    /// `citext` column as `text`, or a `timestamp` with a `date`.
    pub(super) fn type_check(&self) -> Option<String> {
        let declared = (self.types.chunks(4)).filter(|oid| **oid != INFERRED.to_be_bytes());
        (declared.count() < self.parameters.count).then(|| {
            let aliased = |(index, table)| format!("{table} t{index}");
            let tables: Vec<_> = self.tables.iter().enumerate().map(aliased).collect();
            format!("SELECT * FROM {}", tables.join(", "))
        })
    }
}

/// Whether each parameter of `sql` stands where a key or a limit does.
pub(super) fn has_only_keys(sql: &str) -> bool {
    Outline::of(sql).is_some()
}

/// A literal that may be a key.
#[derive(PartialEq, Eq, Debug)]
pub(super) struct Literal<'a> {
    pub(super) span: Range<usize>,
    /// The type that the server's parser gives the literal.
    oid: u32,
    value: &'a str,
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
        const OTHERS: [&str; 9] = [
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
    /// `None` if a parameter is neither a key nor a limit, or if a name may be no table's.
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
        let text = Tokens {
            sql,
            all: lexemes(Dialect::Pgsql, sql).collect(),
        };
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
                    if let Some(values) = compares.then(|| text.compared_values(at)).flatten() {
                        outline.add_keys(&text, values.clone())?;
                        // The loop goes on behind the last value, or behind the list's parenthesis.
                        at = values.end - usize::from(text.is(at, "="));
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
        let last = if text.is(at + 1, ".") { at + 2 } else { at };
        let name = &text.sql[text.all[at].span.start..text.all.get(last)?.span.end];
        let is_function = text.is(last + 1, "(");
        if !is_function && !tables.iter().any(|known| known == name) {
            tables.push(name.into());
        }
        level.clause = Clause::AfterTable;
        Some(last)
    }

    /// Takes every second of these tokens.
    fn add_keys(&mut self, text: &Tokens<'a>, values: Range<usize>) -> Option<()> {
        for at in values.step_by(2) {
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
    fn add_parameter(&mut self, token: &str) -> Option<u64> {
        let bit = parameter_bit(token)?;
        let number = bit.trailing_zeros() as usize + 1;
        self.parameters.count = self.parameters.count.max(number);
        Some(bit)
    }
}

/// The bit in [`Parameters::keys`] of a parameter such as `$2`.
pub(super) fn parameter_bit(token: &str) -> Option<u64> {
    let number: u32 = token.strip_prefix('$')?.parse().ok()?;
    1_u64.checked_shl(number.checked_sub(1)?)
}

struct Tokens<'a> {
    sql: &'a str,
    all: Vec<Lexeme>,
}

impl<'a> Tokens<'a> {
    /// The token's bytes; empty beyond the end.
    fn text(&self, at: usize) -> &'a str {
        let span = self.all.get(at).map(|token| token.span.clone());
        span.and_then(|span| self.sql.get(span)).unwrap_or("")
    }

    fn kind(&self, at: usize) -> Option<LexemeKind> {
        self.all.get(at).map(|token| token.kind)
    }

    /// Whether the token is this keyword or symbol.
    #[inline]
    fn is(&self, at: usize, word: &str) -> bool {
        (self.all.get(at)).is_some_and(|token| token.span.len() == word.len())
            && self.text(at).eq_ignore_ascii_case(word)
    }

    /// The tokens from the first value to the last, if `at` is the operator of `column = value` or
    /// of `column IN (value, …)`.
    fn compared_values(&self, at: usize) -> Option<Range<usize>> {
        use LexemeKind::{Number, Quoted, String, Symbol, Word};
        let is_value = |at| matches!(self.kind(at), Some(Number | String | Symbol(b'$')));
        if !matches!(self.kind(at - 1), Some(Word | Quoted)) || self.is(at - 1, "not") {
            return None;
        }
        if self.is(at, "=") && is_value(at + 1) {
            let is_whole = match self.all.get(at + 2) {
                // `0x1F` and `1_000` are read as a number and a word.
                Some(next) if next.kind == Word => next.span.start > self.all[at + 1].span.end,
                Some(next) => matches!(next.kind, Symbol(b')' | b';' | b',')),
                None => true,
            };
            return is_whole.then_some(at + 1..at + 2);
        }
        if !self.is(at, "in") || !self.is(at + 1, "(") {
            return None;
        }
        let last = (at + 2..)
            .step_by(2)
            .take(MAX_LIST)
            .take_while(|value| is_value(*value))
            .find(|value| !self.is(value + 1, ","))?;
        self.is(last + 1, ")").then_some(at + 2..last + 1)
    }
}

#[cfg(test)]
mod tests {
    use quorumsql_wire::pgsql::frontend::Bind;

    use super::*;

    fn by_keys(read: SentRead<'_>) -> Option<Template<'_>> {
        Template::by_keys(read, &Outline::of(str::from_utf8(read.sql).unwrap())?)
    }

    /// The template's text, its typed values and its tables.
    fn of_query(sql: &str) -> Option<String> {
        let template = by_keys(SentRead::query(sql.as_bytes()))?;
        let bind = Bind {
            portal: b"",
            statement: b"",
            rest: &template.arguments,
        };
        let values = bind.arguments().unwrap().values;
        let typed = (template.types.chunks(4).zip(values))
            .map(|(oid, value)| format!("{}:{}", oid[3], value.unwrap().escape_ascii()));
        Some(format!(
            "{} | {} | {}",
            str::from_utf8(&template.sql).unwrap(),
            typed.collect::<Vec<_>>().join(" "),
            template.tables.join(" ")
        ))
    }

    #[test]
    fn literals_that_a_condition_compares_with_a_column_become_parameters() {
        for (sql, expected) in [
            (
                "SELECT 1 FROM t WHERE id=7 AND \"n\" = 'é' LIMIT 21",
                r#"SELECT 1 FROM t WHERE id=$1 AND "n" = $2 LIMIT 21 | 23:7 0:\xc3\xa9 | t"#,
            ),
            (
                "SELECT a = 1 FROM s.\"T\" x, u JOIN (v JOIN u w ON (w.k = 2147483648)) ON true;",
                "SELECT a = 1 FROM s.\"T\" x, u JOIN (v JOIN u w ON (w.k = $1)) ON true; | 20:2147483648 | s.\"T\" u v",
            ),
            (
                "SELECT FROM t WHERE (a IN (1, 2) AND b NOT IN (3)) GROUP BY ROLLUP (c = 4)",
                "SELECT FROM t WHERE (a IN ($1, $2) AND b NOT IN (3)) GROUP BY ROLLUP (c = 4) | 23:1 23:2 | t",
            ),
            (
                "SELECT (SELECT 1 FROM u WHERE k = 1), extract(day FROM at) AS from FROM (SELECT * FROM t WHERE k = 2) x",
                "SELECT (SELECT 1 FROM u WHERE k = 1), extract(day FROM at) AS from FROM (SELECT * FROM t WHERE k = $1) x | 23:2 | u t",
            ),
        ] {
            assert_eq!(of_query(sql).as_deref(), Some(expected));
        }
    }

    #[test]
    fn other_literals_stay() {
        for condition in [
            "a = 1 + 1",
            "a >= 1",
            "a = -1",
            "a = 1.5",
            "a = 0x1F",
            "a = 9223372036854775808",
            "a = 'b'::text",
            "a = E'b'",
            "a = 'b''c'",
            "a = 'b'\n'c'",
            "a = $$b$$",
            "a IN (1, b)",
            "a IN (1,2,3,4,5,6,7,8,9,10,11,12,13,14,15,16,17)",
            "true ORDER BY a = 1",
            // The Query must fail for its parameter.
            "a = 1 AND b = $1",
            "a = 1 AND b IN (WITH t AS (SELECT 1) TABLE t)",
            "a = 1)",
        ] {
            let sql = format!("SELECT * FROM t WHERE {condition}");
            assert_eq!(of_query(&sql), None, "{sql}");
        }
    }

    #[test]
    fn parameters_must_be_keys_or_limits() {
        let roles = |sql: &str, values| {
            let read = SentRead {
                values,
                ..SentRead::query(sql.as_bytes())
            };
            let parameters = by_keys(read)?.parameters;
            Some((parameters.keys, parameters.has_limit))
        };
        let by_key = "SELECT * FROM t WHERE a = $2 AND b = 1 LIMIT $1";
        assert_eq!(roles(by_key, 2), Some((0b10, true)));
        assert_eq!(roles(by_key, 3), None);
        assert_eq!(roles("SELECT $1 FROM t WHERE a = $1", 1), None);
        assert_eq!(roles("SELECT * FROM t WHERE a > $1", 1), None);
        assert_eq!(roles("SELECT * FROM t WHERE a = $65", 65), None);
    }

    #[test]
    fn the_tables_of_any_query_are_found() {
        for (sql, expected) in [
            ("TABLE t ORDER BY a, b", "t"),
            (
                "WITH a AS (TABLE s.t), b AS (SELECT FROM u) SELECT FROM a, v",
                "s.t u a v",
            ),
            (
                "SELECT (SELECT 1 FROM t) FROM u WHERE a IN (TABLE v) UNION TABLE w",
                "t u v w",
            ),
        ] {
            assert_eq!(Outline::tables_of(sql).join(" "), expected);
        }
    }

    #[test]
    fn only_inferred_types_need_a_check() {
        let check = |sql: &str| by_keys(SentRead::query(sql.as_bytes()))?.type_check();
        assert_eq!(check("SELECT 1 FROM t, u WHERE a = 1"), None);
        let of_string = check("SELECT 1 FROM t, u WHERE a = 1 AND b = 'c'");
        assert_eq!(of_string.as_deref(), Some("SELECT * FROM t t0, u t1"));
    }

    #[test]
    fn no_sequence_of_tokens_panics() {
        const TOKENS: [&str; 16] = [
            "select", "from", "where", "(", ")", ",", "=", "in", "1", "'é'", "$1", ".", "t", "on",
            "limit", "'",
        ];
        bolero::check!().with_type::<Vec<u8>>().for_each(|picks| {
            let tokens = picks.iter().map(|pick| TOKENS[usize::from(pick % 16)]);
            let sql = tokens.collect::<Vec<_>>().join(" ");
            if let Some(template) = of_query(&sql) {
                assert!(template.contains("$1"), "{sql}");
            }
        });
    }
}
