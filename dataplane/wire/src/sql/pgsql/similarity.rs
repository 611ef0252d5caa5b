//! Recognises the statements of pgvector by their tokens.
//!
//! PostGIS, `pg_trgm`, `cube` and the geometric types have `<->`, too. That operator is a distance
//! of vectors only where the statement shows a vector: by a cast, or by a literal such as `'[1,2]'`
//! beside it.

use crate::sql::keyword::is_one_of;
use crate::sql::token::Token;
use crate::sql::workload::TableFromQuery;
use crate::sql::{StatementClass, WorkloadClass};

const TYPES: [&str; 3] = ["vector", "halfvec", "sparsevec"];
const DISTANCES: [&str; 4] = [
    "cosine_distance",
    "inner_product",
    "l1_distance",
    "l2_distance",
];
/// Functions that take or make a vector.
const UTILITIES: [&str; 6] = [
    "binary_quantize",
    "l2_norm",
    "l2_normalize",
    "subvector",
    "vector_dims",
    "vector_norm",
];

/// Whether a string begins as a list of numbers in brackets does. A skeleton keeps this fact, and
/// nothing else of a string.
pub(crate) fn looks_like_vector(text: &[u8]) -> bool {
    let inner = text.trim_ascii_start().strip_prefix(b"[");
    let first = inner.and_then(|inner| inner.trim_ascii_start().first());
    matches!(first, Some(b'0'..=b'9' | b'-' | b'+' | b'.'))
}

/// The signs of vector work that one statement has shown so far.
#[derive(Debug, Default)]
pub(super) struct Similarity<'a> {
    /// The previous token, if it was a name.
    name: &'a [u8],
    /// The last three tokens, the latest last; 0 for all but symbols.
    symbols: [u8; 3],
    /// The last string, while nothing but symbols has followed it.
    string: Option<&'a [u8]>,
    /// A type's name comes next.
    is_in_cast: bool,
    searches: bool,
    fills_table: TableFromQuery,
    /// The statement has a distance operator that other types also have.
    has_distance: bool,
    /// The statement has `<#>`, which PostGIS also has, for boxes.
    has_product: bool,
    has_geometry: bool,
    has_vector: bool,
    has_index_method: bool,
}

impl<'a> Similarity<'a> {
    #[inline]
    pub(super) fn on_token(&mut self, token: Token<'a>) {
        self.fills_table.on_token(token);
        let mut name = &b""[..];
        let mut symbol = 0;
        match token {
            Token::Word(_, text) | Token::Quoted(text) => {
                self.on_name(text);
                (name, self.string) = (text, None);
            }
            Token::Symbol(byte) => {
                self.on_symbol(byte);
                symbol = byte;
            }
            Token::String(text) => {
                if self.symbols == *b"<->" {
                    self.on_operand(text);
                }
                // `vector '[1,2]'`.
                self.has_vector |= is_one_of(self.name, &TYPES);
                self.string = Some(text);
            }
            _ => self.string = None,
        }
        self.is_in_cast = match token {
            Token::Symbol(b':') => self.symbols[2] == b':',
            // The type may have a schema.
            Token::Symbol(b'.') => self.is_in_cast,
            Token::Word(..) | Token::Quoted(_) => {
                self.is_in_cast && self.name.is_empty() || name.eq_ignore_ascii_case(b"as")
            }
            _ => false,
        };
        self.name = name;
        self.symbols = [self.symbols[1], self.symbols[2], symbol];
    }

    fn on_name(&mut self, name: &[u8]) {
        if self.is_in_cast {
            self.has_vector |= is_one_of(name, &TYPES);
            self.has_geometry |= is_one_of(name, &["geometry", "geography"]);
        }
        self.has_index_method |=
            self.name.eq_ignore_ascii_case(b"using") && is_one_of(name, &["hnsw", "ivfflat"]);
    }

    fn on_symbol(&mut self, byte: u8) {
        match [self.symbols[1], self.symbols[2], byte] {
            [b'<', b'=' | b'+', b'>'] => self.searches = true,
            [b'<', b'#', b'>'] => self.has_product = true,
            [b'<', b'~' | b'%', b'>'] => self.has_distance = true,
            [b'<', b'-', b'>'] => {
                self.has_distance = true;
                if let Some(text) = self.string {
                    self.on_operand(text);
                }
            }
            [_, _, b'('] => {
                self.searches |= is_one_of(self.name, &DISTANCES);
                self.has_vector |= is_one_of(self.name, &UTILITIES);
                let start = self.name.get(..3);
                self.has_geometry |= start.is_some_and(|start| start.eq_ignore_ascii_case(b"st_"));
            }
            _ => {}
        }
    }

    /// Inspects a string that is an operand of `<->`.
    fn on_operand(&mut self, text: &[u8]) {
        self.has_vector |= looks_like_vector(text);
    }

    /// The workload class of the whole statement.
    pub(super) fn class(&self, class: StatementClass) -> WorkloadClass {
        let searches = self.searches
            || self.has_distance && self.has_vector
            || self.has_product && (self.has_vector || !self.has_geometry);
        match class {
            StatementClass::Ddl if self.has_index_method => WorkloadClass::VectorAdmin,
            StatementClass::Ddl if self.fills_table != TableFromQuery::Yes => WorkloadClass::Oltp,
            StatementClass::Write if searches || self.has_vector => WorkloadClass::VectorWrite,
            _ if searches => WorkloadClass::Vector,
            _ => WorkloadClass::Oltp,
        }
    }
}

/// Whether `calls`, a statement's routines, are all functions of pgvector.
pub(super) fn knows_all(calls: &[Box<str>]) -> bool {
    let lists = [&TYPES[..], &DISTANCES, &UTILITIES];
    let is_known = |call: &str| lists.iter().any(|names| names.contains(&call));
    !calls.is_empty() && calls.iter().all(|call| is_known(call))
}

#[cfg(test)]
mod tests {
    use crate::sql::{ScanOptions, StatementFacts, scan_pgsql};

    fn scan(sql: &str) -> StatementFacts {
        let mut facts = StatementFacts::new();
        scan_pgsql(sql.as_bytes(), &ScanOptions::PGSQL, &mut facts);
        facts
    }

    #[test]
    fn vector_statements_are_recognised() {
        // A `+` after the class: all its routines are vector functions, so a reader may run it.
        let cases = "\
            vector | SELECT id FROM t ORDER BY e <=> $1 LIMIT 5
            vector | SELECT e<=>$1 AS distance FROM t ORDER BY distance
            vector | SELECT id FROM t ORDER BY e <#> $1
            vector | SELECT id FROM t ORDER BY e <+> $1
            vector | SELECT id FROM t ORDER BY e <-> '[1,2]'::vector
            vector | SELECT id FROM t ORDER BY e <-> $1::extensions.halfvec
            vector | SELECT id FROM t ORDER BY e <-> CAST($1 AS sparsevec)
            vector | SELECT id FROM t ORDER BY e <-> vector '[1]'
            vector | SELECT id FROM t ORDER BY e <-> '[-0.5, 2]'
            vector | SELECT id FROM t ORDER BY '[3,1]' <-> e
            vector+ | SELECT id FROM t ORDER BY e <-> $1::vector(3)
            vector+ | SELECT id FROM t ORDER BY binary_quantize(e) <~> $1
            vector+ | SELECT public.cosine_distance(e, $1), L2_DISTANCE(e, $1) FROM t
            vector | SELECT l2_distance(e, mine($1)) FROM t
            vector | SET hnsw.ef_search = 100; SELECT id FROM t ORDER BY e <=> '[1]'
            vector_write | INSERT INTO t VALUES (1, '[1,2]'::vector)
            vector_write | UPDATE t SET e = $1::vector WHERE id = $2
            vector_admin | CREATE INDEX ON t USING hnsw (e vector_l2_ops)
            oltp | SELECT id FROM t ORDER BY geom <-> ST_MakePoint(1, 2)
            oltp | SELECT id FROM t ORDER BY geom <#> 'POINT(1 2)'::geometry
            oltp | SELECT id FROM t ORDER BY p <-> point '(1,2)'
            oltp | SELECT id FROM t ORDER BY name <-> 'word'
            oltp | SELECT id FROM t ORDER BY s <-> '[(0,0),(1,1)]'
            oltp | SELECT vector FROM t WHERE tags = '[1]' ORDER BY p <-> $1
            oltp | SELECT 'a <=> b' /* <=> */, a <= b, a <> b, j->>'a', f(a => 1) FROM t
            oltp | SELECT e::vector FROM t WHERE id = 1
            oltp | INSERT INTO t VALUES ('[1,2]')
            oltp | CREATE VIEW v AS SELECT e <=> f FROM t
            oltp | SET hnsw.ef_search = 100";
        for (expected, sql) in cases.lines().filter_map(|line| line.split_once(" | ")) {
            let facts = scan(sql);
            let mark = if facts.calls_only_vectors { "+" } else { "" };
            assert_eq!(
                format!("{}{mark}", facts.workload),
                expected.trim(),
                "{sql}"
            );
        }
    }
}
