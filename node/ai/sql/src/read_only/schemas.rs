//! Finds the schemas that a statement names, for `schemas_allow` and `schemas_deny`. Those lists
//! keep a model on its subject; the security boundary is the account's grants.

use super::tokens::Tokens;

/// Words that end a FROM clause.
const AFTER_FROM: &[&str] = &[
    "WHERE",
    "GROUP",
    "HAVING",
    "WINDOW",
    "ORDER",
    "LIMIT",
    "UNION",
    "INTERSECT",
    "EXCEPT",
];

/// The clause that one level of parentheses is in.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Clause {
    /// No query has begun, so a FROM belongs to a function, as in `extract(year FROM o.day)`.
    Expression,
    Query,
    From,
}

/// The positions of the tokens that name the schema of a table in a query.
pub(super) fn of_query(tokens: &Tokens<'_>) -> Vec<usize> {
    let mut found = Vec::new();
    let mut clause = Clause::Expression;
    let mut outer = Vec::new();
    let mut expects_table = false;
    for at in 0..tokens.count() {
        let is_table = std::mem::take(&mut expects_table);
        let is_from = tokens.is(at, "FROM") && !tokens.is(at.wrapping_sub(1), "DISTINCT");
        if tokens.is_symbol(at, b'(') {
            outer.push(clause);
            clause = if is_table {
                Clause::From
            } else {
                Clause::Expression
            };
            expects_table = is_table;
        } else if tokens.is_symbol(at, b')') {
            clause = outer.pop().unwrap_or(Clause::Expression);
        } else if tokens.is(at, "SELECT") || clause == Clause::From && tokens.is_any(at, AFTER_FROM)
        {
            clause = Clause::Query;
        } else if is_from && clause == Clause::Query {
            (clause, expects_table) = (Clause::From, true);
        } else if tokens.is(at, "TABLE") || is_table && tokens.is_any(at, &["ONLY", "LATERAL"]) {
            expects_table = true;
        } else if tokens.is_symbol(at, b',') || tokens.is_any(at, &["JOIN", "STRAIGHT_JOIN"]) {
            expects_table = clause == Clause::From;
        } else if is_table && tokens.is_symbol(at + 1, b'.') {
            // PostgreSQL takes `database.schema.table`.
            let has_database = tokens.is_symbol(at + 3, b'.');
            found.push(if has_database { at + 2 } else { at });
        }
    }
    found
}

/// The positions of the tokens that name a schema in MySQL's SHOW or DESCRIBE.
pub(super) fn of_show(tokens: &Tokens<'_>) -> Vec<usize> {
    let end = (0..tokens.count()).find(|at| tokens.is(*at, "WHERE"));
    let places = 0..end.unwrap_or(tokens.count());
    let lists_tables = (1..=3).any(|at| tokens.is_any(at, &["TABLES", "STATUS"]));
    // In `SHOW COLUMNS FROM t FROM s`, the first FROM names a table.
    let after_from = places
        .clone()
        .filter(|at| tokens.is_any(at.wrapping_sub(1), &["FROM", "IN"]))
        .skip(usize::from(!lists_tables));
    let qualifiers = places.filter(|at| tokens.is_symbol(at + 1, b'.'));
    after_from.chain(qualifiers).collect()
}
