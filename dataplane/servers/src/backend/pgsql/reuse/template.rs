//! The statement that stands for a read: its own text, or one that serves all values of its keys.
//!
//! The text alone shows only which values may be keys. The server's plan must confirm that
//! (`explanation`).

use core::fmt::NumBuffer;
use std::borrow::Cow;
use std::sync::Arc;

use super::outline::{INFERRED, Outline, Parameters};
use super::tokens::Tokens;

/// The most parameters of a template.
const MAX_PARAMETERS: usize = u64::BITS as usize;
/// The OIDs of some types, each with the first words of the casts that take all of its values.
const SAFE_CASTS: [(&[u32], &str); 9] = [
    (&[21], "smallint int2"),
    (&[21, 23], "integer int int4"),
    (&[21, 23, 20], "bigint int8"),
    (&[21, 23, 20, 1700], "numeric decimal"),
    (&[25, 1043], "text varchar character"),
    (&[1082], "date"),
    (&[1114, 1184], "timestamp timestamptz"),
    (&[2950], "uuid"),
    (&[16], "boolean bool"),
];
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
                ..Parameters::default()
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
        self.has_inferred_type().then(|| {
            let aliased = |(index, table)| format!("{table} t{index}");
            let tables: Vec<_> = self.tables.iter().enumerate().map(aliased).collect();
            format!("SELECT * FROM {}", tables.join(", "))
        })
    }

    /// The declared type of the parameter with this index, from 0.
    fn type_of(&self, index: usize) -> u32 {
        let oid = self.types.as_chunks().0.get(index);
        oid.map_or(INFERRED, |oid| u32::from_be_bytes(*oid))
    }

    fn has_inferred_type(&self) -> bool {
        (0..self.parameters.count).any(|index| self.type_of(index) == INFERRED)
    }

    /// Whether a read casts a parameter in a way that can fail. The server reports that when it plans
    /// the client's text, but with a kept plan only if a row gets that far.
    #[must_use]
    pub fn has_failing_cast(&self) -> bool {
        let sql = String::from_utf8_lossy(&self.sql);
        let text = Tokens::of(&sql);
        let may_fail = |at: usize| {
            let Some((index, word)) = text.cast_parameter(at) else {
                return false;
            };
            let names = |words: &str| words.split(' ').any(|name| text.is(word, name));
            let takes_all = match self.type_of(index) {
                INFERRED => true,
                oid => (SAFE_CASTS.iter()).any(|(oids, words)| oids.contains(&oid) && names(words)),
            };
            // A cast to a string with a length cuts the value, and a number's precision refuses it.
            !takes_all || text.is(word + 1, "(") && !names("varchar character")
        };
        self.parameters.write.is_none() && (0..text.all.len()).any(may_fail)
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
        let cast = "SELECT * FROM t WHERE a = $1::TIMESTAMP WITH TIME ZONE AND b IN ($2::INT, $3::VARCHAR(9))";
        assert_eq!(roles(cast, 3), Some((0b111, false)));
        assert_eq!(roles("SELECT * FROM t WHERE a = $1::int + 1", 1), None);
    }

    #[test]
    fn a_read_casts_its_parameters_only_in_ways_that_cannot_fail() {
        for (cast, oid, may_fail) in [
            ("BIGINT", 21_u32, false),
            ("INTEGER", 23, false),
            ("INTEGER", 20, true),
            ("uuid", INFERRED, false),
            ("uuid", 25, true),
            ("VARCHAR(3)", INFERRED, false),
            ("NUMERIC(3, 1)", INFERRED, true),
        ] {
            let sql = format!("SELECT 1 FROM t WHERE a = $1::{cast}");
            let types = oid.to_be_bytes();
            let read = SentRead {
                values: 1,
                types: &types,
                ..SentRead::query(sql.as_bytes())
            };
            assert_eq!(by_keys(read).unwrap().has_failing_cast(), may_fail, "{sql}");
        }
    }

    #[test]
    fn the_tables_of_any_query_are_found() {
        for (sql, expected) in [
            ("TABLE t ORDER BY a, b", "t"),
            (
                "WITH a AS (TABLE s.t), b AS (SELECT FROM u) SELECT FROM a, v",
                "s.t u a v",
            ),
            ("SELECT FROM t a, u b FOR UPDATE OF a, b", "t u"),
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
