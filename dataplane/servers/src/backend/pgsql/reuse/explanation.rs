//! Asks the server for a template's plan, and judges whether one plan suits all values.
//!
//! It does if each value only selects a row by a unique key, because the planner then expects one
//! row whatever the value. That the plan uses some index proves nothing: one large tenant may need
//! another plan than all others.

use quorumsql_wire::pgsql::backend::decode_data_row;
use quorumsql_wire::pgsql::frontend;
use quorumsql_wire::sql::{Dialect, LexemeKind, lexemes};

use super::template::{NO_VALUES, Parameters, Template, parameter_bit};
use crate::backend::pgsql::prepared::ServerName;

/// Asks for the plan that ignores the values. Without the other scans, a small table shows its
/// index too.
const SETTINGS: &[u8] =
    b"SELECT WHERE pg_catalog.concat(pg_catalog.set_config('jit', 'off', true), \
    pg_catalog.set_config('plan_cache_mode', 'force_generic_plan', true), \
    pg_catalog.set_config('enable_seqscan', 'off', true), \
    pg_catalog.set_config('enable_bitmapscan', 'off', true)) IS NULL";
/// The columns of the unique indexes of the tables in `$1`, quoted as `EXPLAIN` quotes them.
const UNIQUE_KEYS: &[u8] =
    b"SELECT pg_catalog.quote_ident(c.relname), pg_catalog.quote_ident(a.attname) \
    FROM pg_catalog.pg_index i, pg_catalog.pg_class c, pg_catalog.pg_attribute a \
    WHERE i.indrelid = ANY (pg_catalog.string_to_array($1, pg_catalog.chr(1))::pg_catalog.regclass[]) \
    AND i.indisunique AND i.indexprs IS NULL AND c.oid = i.indexrelid \
    AND a.attrelid = i.indrelid AND a.attnum = ANY (i.indkey[0:i.indnkeyatts - 1])";
/// The statements that [`Explanation::request`] runs.
pub(super) const STATEMENTS: u8 = 3;
/// The most bytes of rows that are judged.
const MAX_ANSWER: usize = 64 * 1024;
/// The most rows that the planner may expect anywhere below a `LIMIT` with a parameter.
const FEW_ROWS: u64 = 20;
/// The planning time, in milliseconds, from which reuse is worth a savepoint. A read of one table
/// takes less, and a join of three more.
const DEAR_PLANNING: f64 = 0.15;

/// A template's plan suits all its values.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Proof {
    /// The server takes long to plan the statement.
    pub is_dear: bool,
}

/// The server's answers about one template.
#[derive(Debug, Default)]
pub(super) struct Explanation {
    parameters: Parameters,
    /// Each unique index with each of its columns.
    keys: Vec<(String, String)>,
    lines: Vec<String>,
    size: usize,
    is_incomplete: bool,
}

impl Explanation {
    /// Sends the questions about `template`, which the server holds as `name`. Their settings last
    /// until the end of the transaction or savepoint.
    pub(super) fn request(out: &mut Vec<u8>, template: &Template<'_>, name: &ServerName) -> Self {
        let tables = template.tables.join("\x01");
        let length = (tables.len() as u32).to_be_bytes();
        let one_value = [&[0, 0, 0, 1], &length, tables.as_bytes(), &[0, 0]].concat();
        let nulls = match template.parameters.count {
            0 => String::new(),
            count => format!("({})", vec!["NULL"; count].join(", ")),
        };
        let explain = [b"EXPLAIN (SUMMARY) EXECUTE ", &**name, nulls.as_bytes()].concat();
        for (sql, arguments) in [
            (UNIQUE_KEYS, &one_value[..]),
            (SETTINGS, NO_VALUES),
            (&explain, NO_VALUES),
        ] {
            frontend::parse(out, b"", sql, b"");
            frontend::bind(out, b"", b"", arguments);
            frontend::execute(out, b"", 0);
        }
        Self {
            parameters: template.parameters,
            ..Self::default()
        }
    }

    /// Takes the body of a DataRow. `None` stands for a row that is too long, or for a notice.
    pub(super) fn add_row(&mut self, body: Option<&[u8]>) {
        self.size += body.map_or(0, <[u8]>::len);
        let values = (body.filter(|_| self.size <= MAX_ANSWER))
            .and_then(|body| decode_data_row(body).ok())
            .unwrap_or_default();
        let text = |value| String::from_utf8_lossy(value).into_owned();
        match values[..] {
            [Some(index), Some(column)] => self.keys.push((text(index), text(column))),
            [Some(line)] => self.lines.push(text(line)),
            _ => self.is_incomplete = true,
        }
    }

    /// `None` if some value may need another plan.
    pub(super) fn judge(&self) -> Option<Proof> {
        let (summary, plan) = self.lines.split_last().filter(|_| !self.is_incomplete)?;
        let millis = summary.strip_prefix("Planning Time: ")?.strip_suffix(" ms");
        let is_dear = millis?.parse::<f64>().ok()? >= DEAR_PLANNING;
        if self.parameters.count > 0 {
            let mut nodes = plan.chunk_by(|_, next| !next.trim_start().starts_with("->"));
            let keys = nodes.try_fold(0, |keys, node| Some(keys | self.keys_of(node)?))?;
            // A value that the plan does not show may have removed a part of it.
            if keys != self.parameters.keys {
                return None;
            }
        }
        Some(Proof { is_dear })
    }

    /// The parameters that the lines of one node mention. `None` if the node depends on their values.
    fn keys_of(&self, node: &[String]) -> Option<u64> {
        let (head, details) = node.split_first()?;
        let head = head.trim_start_matches([' ', '-', '>']);
        let detail = |name| (details.iter()).find_map(|line| line.trim_start().strip_prefix(name));
        let rows = head.rsplit_once(" rows=")?.1.split(' ').next()?;
        // Neither the pruning of partitions nor a remote condition shows its parameters.
        let hides_parameters = detail("Subplans Removed").is_some()
            || head.contains("Foreign Scan")
            || head.contains("Custom Scan");
        if hides_parameters || self.parameters.has_limit && rows.parse::<u64>().ok()? > FEW_ROWS {
            return None;
        }
        let mentioned = (details.iter().flat_map(|line| tokens(line)))
            .filter_map(|(_, token)| parameter_bit(token))
            .fold(0, |all, bit| all | bit);
        if mentioned == 0 {
            return Some(0);
        }
        let (_, rest) = head.strip_prefix("Index ")?.split_once(" using ")?;
        let (_, index) = tokens(rest).next()?;
        let equated = equated_columns(detail("Index Cond: ")?);
        let mut columns = (self.keys.iter().filter(|key| key.0 == index)).peekable();
        columns.peek()?;
        (columns.all(|key| equated.contains(&&*key.1))).then_some(mentioned)
    }
}

fn tokens(line: &str) -> impl Iterator<Item = (LexemeKind, &str)> {
    lexemes(Dialect::Pgsql, line).map(|token| (token.kind, line.get(token.span).unwrap_or("")))
}

/// The columns on the left of `=` in a condition such as `(((a)::text = $1) AND (b > 2))`.
fn equated_columns(condition: &str) -> Vec<&str> {
    let is_operator = |kind| matches!(kind, LexemeKind::Symbol(byte) if !b"():.".contains(&byte));
    let all: Vec<_> = tokens(condition).collect();
    let terms = all.split(|(_, token)| *token == "AND");
    let column = |term: &[(LexemeKind, _)]| {
        let (_, column) = term.iter().find(|(_, token)| *token != "(")?;
        let (_, operator) = term.iter().find(|(kind, _)| is_operator(*kind))?;
        (*operator == "=").then_some(*column)
    };
    terms.filter_map(column).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn judge(keys: u64, has_limit: bool, plan: &str, millis: &str) -> Option<Proof> {
        let pair = |(index, column): (&str, &str)| (index.into(), column.into());
        let summary = format!("Planning Time: {millis} ms");
        let explanation = Explanation {
            parameters: Parameters {
                count: keys.count_ones() as usize + usize::from(has_limit),
                keys,
                has_limit,
            },
            keys: [("t_pkey", "id"), ("\"U\"", "a"), ("\"U\"", "\"B\"")]
                .map(pair)
                .into(),
            lines: plan.lines().map(String::from).chain([summary]).collect(),
            ..Explanation::default()
        };
        explanation.judge()
    }

    const BY_ID: &str = "Index Scan using t_pkey on t  (cost=0.29..8.31 rows=1 width=4)
        Index Cond: (id = $1)";
    const MANY: &str = "->  Seq Scan on u  (cost=0.00..8.31 rows=500 width=4)";

    #[test]
    fn each_value_must_select_a_row_by_a_unique_key() {
        let of_pair = |condition| {
            format!(
                "Index Only Scan Backward using \"U\" on u  (cost=0.29..8.31 rows=1 width=4)
                 Index Cond: {condition}"
            )
        };
        for (keys, plan, is_proved) in [
            (1, BY_ID.into(), true),
            (3, format!("{BY_ID}\n Filter: (kind = $2)"), true),
            (1, format!("{BY_ID}\n{MANY}\n Filter: (a = '$1')"), true),
            (3, BY_ID.replace("$1", "ANY (ARRAY[$1, $2])"), true),
            (3, of_pair("((a = $1) AND ((\"B\")::text = $2))"), true),
            (1, of_pair("(a = $1)"), false),
            (1, of_pair("((a = $1) AND (\"B\" >= 2))"), false),
            (1, of_pair("((a = $1) AND (\"B\" IS NULL))"), false),
            (1, BY_ID.replace("t_pkey", "t_id_idx"), false),
            (1, format!("{BY_ID}\n{MANY}\n Filter: (a = $1)"), false),
            (1, format!("{BY_ID}\n{MANY}\n Subplans Removed: 2"), false),
            (3, BY_ID.into(), false),
        ] {
            let proof = judge(keys, false, &plan, "0.050");
            assert_eq!(proof.is_some(), is_proved, "{plan}");
        }
    }

    #[test]
    fn a_limit_may_be_a_parameter_above_few_rows() {
        assert!(judge(1, true, BY_ID, "0.050").is_some());
        assert!(judge(1, true, &format!("{BY_ID}\n{MANY}"), "0.050").is_none());
    }

    #[test]
    fn the_planning_time_tells_whether_a_plan_is_dear() {
        let is_dear = |millis| judge(0, false, MANY, millis).map(|proof| proof.is_dear);
        assert_eq!(["0.050", "0.400"].map(is_dear), [Some(false), Some(true)]);
    }
}
