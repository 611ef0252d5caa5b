//! The writes that may keep a plan: an `INSERT` of one row, and an `UPDATE` or `DELETE` of one table.
//!
//! The server evaluates the values of the client's own text when it plans it, and those of a kept
//! plan only when it needs them. So a value must stand where each written row needs it, or an
//! invalid one would go unnoticed. A write that finds no row is verified afterwards (`attempt`).

use quorumsql_wire::sql::LexemeKind::{Quoted, Symbol, Word};

use super::outline::Outline;
use super::tokens::Tokens;

/// The words that bring in other rows.
const OTHER_ROWS: [&str; 6] = ["current", "from", "select", "table", "using", "with"];
/// The words of expressions that may leave an operand unevaluated.
const LAZY: [&str; 3] = ["case", "coalesce", "or"];
/// The same, but a row that meets such a condition has met all of it.
const CONJUNCTIONS: [&str; 3] = ["and", "between", "in"];

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum WriteKind {
    Insert,
    /// An `UPDATE` or a `DELETE`.
    Change,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Clause {
    /// An alias, or the columns of an `INSERT`.
    Target,
    /// `VALUES` or `SET`.
    Values,
    Condition,
    /// `ON CONFLICT` or `RETURNING`, and all that follows.
    Rest,
}

impl WriteKind {
    pub(super) fn of(text: &Tokens<'_>) -> Option<Self> {
        if text.is(0, "insert") {
            Some(Self::Insert)
        } else {
            (text.is(0, "update") || text.is(0, "delete")).then_some(Self::Change)
        }
    }
}

/// The name of the table that a write names, and the last token of that name.
pub(super) fn target<'a>(text: &Tokens<'a>) -> Option<(&'a str, usize)> {
    let at = if text.is(0, "update") { 1 } else { 2 };
    let at = at + usize::from(text.is(at, "only"));
    text.name(at)
        .filter(|_| matches!(text.kind(at), Some(Word | Quoted)))
}

/// `None` if the write has another form than the listed ones.
pub(super) fn outline<'a>(text: &Tokens<'a>, kind: WriteKind) -> Option<Outline<'a>> {
    let (table, mut at) = target(text)?;
    let mut outline = Outline {
        tables: [table.to_owned()].into(),
        ..Outline::default()
    };
    outline.parameters.write = Some(kind);
    let mut clause = Clause::Target;
    let mut depth = 0_usize;
    while let Some(token) = text.kind(at + 1) {
        at += 1;
        let is = |word: &str| text.is(at, word) && !text.is(at - 1, ".");
        let is_one_of = |words: &[&str]| words.iter().any(|word| is(word));
        match (clause, token) {
            (_, Symbol(b'(')) => depth += 1,
            (_, Symbol(b')')) => depth = depth.checked_sub(1)?,
            (_, Word) if is_one_of(&OTHER_ROWS) => return None,
            (_, Word) if is("on") || is("returning") => clause = Clause::Rest,
            (Clause::Target, Word) if depth == 0 && (is("values") || is("set")) => {
                clause = Clause::Values;
            }
            (Clause::Target | Clause::Values, Word) if is("where") => clause = Clause::Condition,
            (Clause::Values | Clause::Condition, Word) if is_one_of(&LAZY) => return None,
            (Clause::Values, Word) if is_one_of(&CONJUNCTIONS) => return None,
            // A second row.
            (Clause::Values, Symbol(b',')) if depth == 0 && kind == WriteKind::Insert => {
                return None;
            }
            (Clause::Values, Symbol(b'$')) => {
                outline.add_parameter(text.text(at))?;
                at = text.value_end(at)?;
            }
            (_, Symbol(b'$')) => return None,
            (Clause::Condition, Word | Symbol(b'=')) => {
                if let Some((values, last)) = text.compared_values(at) {
                    outline.add_keys(text, &values)?;
                    at = last;
                }
            }
            _ => {}
        }
    }
    // The literals of a write stay in its text.
    outline.literals.clear();
    Some(outline)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_value_is_stored_in_each_row_or_selects_it() {
        for (sql, expected) in [
            (
                "INSERT INTO s.t (a, b) VALUES ($1, $2::TIMESTAMP WITH TIME ZONE) RETURNING t.id",
                Some(("s.t", 2, 0)),
            ),
            (
                "INSERT INTO t VALUES ($1, now()) ON CONFLICT (a) DO UPDATE SET b = excluded.b",
                Some(("t", 1, 0)),
            ),
            (
                "UPDATE ONLY \"T\" x SET a = a + $1, b = $2 WHERE x.id = $3 AND c = 1",
                Some(("\"T\"", 3, 0b100)),
            ),
            (
                "DELETE FROM t WHERE id IN ($1, $2) RETURNING *",
                Some(("t", 2, 0b11)),
            ),
            ("INSERT INTO t VALUES ($1), ($2)", None),
            ("INSERT INTO t SELECT $1", None),
            (
                "INSERT INTO t VALUES ($1) ON CONFLICT (a) DO UPDATE SET b = $2",
                None,
            ),
            (
                "INSERT INTO t VALUES ($1) ON CONFLICT (a) WHERE kind = $2 DO NOTHING",
                None,
            ),
            ("UPDATE t SET a = coalesce(a, $1) WHERE id = $2", None),
            ("UPDATE t SET a = 1 WHERE id = $1 AND (b OR c = $2)", None),
            ("UPDATE t SET a = $1 FROM u WHERE id = $2", None),
            ("UPDATE t SET a = $1 WHERE id > $2", None),
            ("UPDATE t SET a = $1 WHERE CURRENT OF c", None),
            ("DELETE FROM t WHERE id = $1 RETURNING $2", None),
        ] {
            let outline = Outline::of(sql);
            let found = (outline.as_ref())
                .map(|it| (&*it.tables[0], it.parameters.count, it.parameters.keys));
            assert_eq!(found, expected, "{sql}");
        }
    }
}
