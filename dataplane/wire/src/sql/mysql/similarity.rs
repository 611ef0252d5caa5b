//! Recognises the vector statements of MyVector, MySQL 9 and MariaDB by their tokens.
//!
//! No grammar is used, since MyVector's texts follow none. `<=>` is the NULL-safe comparison here,
//! not a distance.

use crate::sql::token::Token;
use crate::sql::workload::TableFromQuery;
use crate::sql::{StatementClass, WorkloadClass};

/// The role of a vector function, which decides its statement's workload class.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Role {
    /// The function compares vectors.
    Searches,
    /// The function searches an index that is not replicated.
    SearchesLocalIndex,
    /// The function compares vectors if its third argument is a metric. With two arguments it
    /// compares geometries.
    Distance,
    /// The function makes or shows a vector.
    Converts,
    /// The function works on a whole index.
    Administers,
}

const FUNCTIONS: [(&str, Role); 28] = [
    ("distance", Role::Distance),
    ("from_vector", Role::Converts),
    ("myvector_ann_set", Role::SearchesLocalIndex),
    ("myvector_construct", Role::Converts),
    ("myvector_construct_binaryvector", Role::Converts),
    ("myvector_display", Role::Converts),
    ("myvector_distance", Role::Searches),
    ("myvector_hamming_distance", Role::Searches),
    ("myvector_index_build", Role::Administers),
    ("myvector_index_drop", Role::Administers),
    ("myvector_index_load", Role::Administers),
    ("myvector_index_refresh", Role::Administers),
    ("myvector_is_ann", Role::SearchesLocalIndex),
    ("myvector_is_valid", Role::Converts),
    ("myvector_row_distance", Role::Searches),
    ("myvector_search", Role::SearchesLocalIndex),
    ("myvector_search_open_udf", Role::Administers),
    ("myvector_search_save_udf", Role::Administers),
    ("string_to_vector", Role::Converts),
    ("to_vector", Role::Converts),
    ("vec_distance", Role::Searches),
    ("vec_distance_cosine", Role::Searches),
    ("vec_distance_euclidean", Role::Searches),
    ("vec_fromtext", Role::Converts),
    ("vec_totext", Role::Converts),
    ("vector_dim", Role::Converts),
    ("vector_distance", Role::Searches),
    ("vector_to_string", Role::Converts),
];

fn role_of(name: &[u8]) -> Option<Role> {
    // Most words before a parenthesis are shorter than any of these.
    if name.len() < "distance".len() {
        return None;
    }
    let is_named = |(known, _): &&(&str, Role)| name.eq_ignore_ascii_case(known.as_bytes());
    FUNCTIONS.iter().find(is_named).map(|(_, role)| *role)
}

/// A call of `DISTANCE` whose parenthesis is open.
#[derive(Clone, Copy, Debug)]
struct DistanceCall {
    /// The parentheses that are open within the call.
    depth: u32,
    commas: u32,
    /// The argument so far ends in a string or a parameter, which parentheses may enclose.
    has_metric: bool,
    /// The argument so far has a word, so its parentheses may be those of a call.
    has_word: bool,
}

/// The signs of vector work that one statement has shown so far.
#[derive(Debug, Default)]
pub(super) struct Similarity<'a> {
    /// The last two tokens, the latest first; empty for all but names.
    names: [&'a [u8]; 2],
    distance: Option<DistanceCall>,
    has_other_distance: bool,
    searches: bool,
    pub(super) uses_local_index: bool,
    fills_table: TableFromQuery,
    converts: bool,
    administers: bool,
    adds_index: bool,
}

impl<'a> Similarity<'a> {
    #[inline]
    pub(super) fn on_token(&mut self, token: Token<'a>) {
        self.fills_table.on_token(token);
        let is_in_distance = self.distance.is_some();
        if is_in_distance {
            self.on_argument(token);
        }
        let name = match token {
            Token::Word(_, text) | Token::Quoted(text) => text,
            Token::Symbol(b'(') => {
                self.on_call(is_in_distance);
                b""
            }
            Token::Symbol(b'[' | b'{') => {
                if self.names[0].eq_ignore_ascii_case(b"myvector_search") {
                    self.on_call(is_in_distance);
                }
                b""
            }
            _ => b"",
        };
        if self.names[0].eq_ignore_ascii_case(b"vector") {
            let is = |word: &[u8], any: &[&[u8]]| any.iter().any(|w| word.eq_ignore_ascii_case(w));
            self.adds_index |= is(self.names[1], &[b"create", b"replace", b"add"])
                && (is(name, &[b"index", b"key"]) || token == Token::Symbol(b'('));
        }
        self.names = [name, self.names[0]];
    }

    /// Whether the next token is within a call whose number of arguments matters.
    pub(super) fn counts_arguments(&self) -> bool {
        self.distance.is_some()
    }

    fn on_call(&mut self, is_in_distance: bool) {
        match role_of(self.names[0]) {
            Some(Role::Searches) => self.searches = true,
            Some(Role::SearchesLocalIndex) => (self.searches, self.uses_local_index) = (true, true),
            Some(Role::Converts) => self.converts = true,
            Some(Role::Administers) => self.administers = true,
            Some(Role::Distance) if is_in_distance => self.has_other_distance = true,
            Some(Role::Distance) => {
                self.distance = Some(DistanceCall {
                    depth: 0,
                    commas: 0,
                    has_metric: false,
                    has_word: false,
                })
            }
            None => {}
        }
    }

    fn on_argument(&mut self, token: Token<'_>) {
        let Some(call) = &mut self.distance else {
            return;
        };
        match token {
            Token::Symbol(b')') if call.depth == 0 => {
                let is_of_vectors = call.commas == 2 && call.has_metric;
                self.searches |= is_of_vectors;
                self.has_other_distance |= !is_of_vectors;
                self.distance = None;
                return;
            }
            Token::Symbol(b')') => call.depth -= 1,
            Token::Symbol(b'(') => call.depth = call.depth.saturating_add(1),
            Token::Symbol(b',') if call.depth == 0 => {
                call.commas = call.commas.saturating_add(1);
                call.has_word = false;
            }
            Token::Word(..) | Token::Quoted(_) => call.has_word = true,
            _ => {}
        }
        call.has_metric = match token {
            Token::String(_) | Token::Symbol(b'?') => true,
            Token::Symbol(b')') => call.has_metric && !call.has_word,
            _ => false,
        };
    }

    /// The workload class of the whole statement.
    pub(super) fn class(&self, class: StatementClass) -> WorkloadClass {
        match class {
            StatementClass::Ddl if self.adds_index => WorkloadClass::VectorAdmin,
            StatementClass::Ddl if self.fills_table != TableFromQuery::Yes => WorkloadClass::Oltp,
            _ if self.administers => WorkloadClass::VectorAdmin,
            StatementClass::Write if self.searches || self.converts => WorkloadClass::VectorWrite,
            _ if self.searches => WorkloadClass::Vector,
            _ => WorkloadClass::Oltp,
        }
    }

    /// Whether `calls`, the statement's routines, are all vector functions that only read.
    pub(super) fn knows_all(&self, calls: &[Box<str>]) -> bool {
        let is_known = |call: &str| {
            let name = call.rsplit('.').next().unwrap_or(call);
            role_of(name.as_bytes()).is_some_and(|role| role != Role::Administers)
        };
        let has_other_distance = self.has_other_distance || self.distance.is_some();
        !calls.is_empty() && !has_other_distance && calls.iter().all(|call| is_known(call))
    }
}

#[cfg(test)]
mod tests {
    use crate::sql::{ScanOptions, StatementFacts, scan_mysql};

    #[test]
    fn vector_statements_are_recognised() {
        // A `+` after the class: all its routines are vector functions, so a reader may run it.
        let cases = "\
            vector | SELECT id FROM t ORDER BY VEC_DISTANCE_COSINE(v, VEC_FromText('[1,2]')) LIMIT 5
            vector | select vec_distance (v, ?) from t
            vector+ | SELECT db.`VEC_DISTANCE_EUCLIDEAN`(v, w) FROM t
            vector+ | SELECT DISTANCE(v, STRING_TO_VECTOR('[1,2]'), 'COSINE') FROM t
            vector+ | SELECT (DISTANCE((v), ('a'), ('DOT'))) FROM t ORDER BY (1)
            oltp | SELECT DISTANCE(p, q, unit('km')) FROM t
            vector+ | SELECT DISTANCE(v, IF(a, b, c), ?) FROM t
            vector+ | SELECT VECTOR_DISTANCE(v, TO_VECTOR(?), 'DOT') FROM t
            vector+ | SELECT id, myvector_row_distance(id) FROM t WHERE MYVECTOR_IS_ANN('d.t.v', 'id', myvector_construct('[1]'))
            vector+ | SELECT mysql.myvector_distance(a, b, 'L2') FROM t
            vector | SELECT a FROM MYVECTOR_SEARCH[d.t.v, id, q]
            vector | SELECT a FROM MYVECTOR_SEARCH{d.t.v, id, q}
            vector | SELECT myvector_distance(a, mine(b)) FROM t
            vector | SELECT DISTANCE(a, b, 'DOT'), distance(p, q) FROM t
            vector | SELECT 1; SELECT myvector_distance(a, b)
            vector | INSERT INTO t VALUES (VEC_FromText('[1]')); SELECT VEC_DISTANCE(a, b)
            vector_write | INSERT INTO t VALUES (1, VEC_FromText('[1,2]'))
            vector_write | UPDATE t SET v = STRING_TO_VECTOR(?) WHERE id = 1
            vector_write+ | REPLACE INTO t (v) VALUES (myvector_construct('[1]'))
            vector_write | DELETE FROM t WHERE VEC_DISTANCE(v, ?) < 0.1
            vector_admin | CALL mysql.MYVECTOR_INDEX_BUILD('d.t.v', 'id')
            vector_admin | CREATE VECTOR INDEX i ON t (v)
            vector_admin | ALTER TABLE t ADD VECTOR INDEX (v)
            oltp | CALL mysql.MYVECTOR_INDEX_STATUS('d.t.v')
            oltp | SELECT 'VEC_DISTANCE_COSINE(' /* myvector_distance( */
            oltp | SELECT a FROM t WHERE a <=> b ORDER BY a <=> '[1,2]'
            oltp | SELECT distance, vec_distance FROM t
            oltp | SELECT DISTANCE(p, POINT(1, 2)), ST_Distance(p, q, 'metre') FROM t
            oltp | SELECT distance(a, b, c), distance(a, b, c, 'km') FROM t
            oltp | SELECT DISTANCE(a, b, 'DOT'
            oltp+ | SELECT myvector_display(v) FROM t WHERE id = 1
            oltp | CREATE TABLE t (v VECTOR(3) NOT NULL, VECTOR INDEX (v))
            oltp | ALTER TABLE t ADD vector INT
            oltp | CREATE PROCEDURE myvector_index_build(a TEXT) ALTER TABLE t ADD VECTOR INDEX (v)
            oltp | SELECT 1";
        let mut facts = StatementFacts::new();
        for (expected, sql) in cases.lines().filter_map(|line| line.split_once(" | ")) {
            scan_mysql(sql.as_bytes(), &ScanOptions::MYSQL, &mut facts);
            let names_index = sql.contains("_IS_ANN") || sql.contains("_SEARCH");
            assert_eq!(facts.uses_local_index, names_index, "{sql}");
            let mark = if facts.calls_only_vectors { "+" } else { "" };
            assert_eq!(
                format!("{}{mark}", facts.workload),
                expected.trim(),
                "{sql}"
            );
        }
    }
}
