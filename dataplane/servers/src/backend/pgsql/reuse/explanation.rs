//! Asks the server for a template's plan, and judges whether the plan may be kept.
//!
//! One plan suits all values of its parameters if unique keys bound the rows that depend on them. An
//! estimate proves nothing, because it is an average: one tenant may need another plan than the rest.

use quorumsql_wire::sql::{Dialect, LexemeKind, lexemes};

use super::Obstacle;
use super::built_in::may_take_number;
use super::commands::Commands;
use super::outline::Parameters;
use super::tables::Tables;
use super::template::{NO_VALUES, Template};
use super::tokens::parameter_bit;
use super::write::WriteKind;
use crate::backend::pgsql::prepared::ServerName;

/// Keeps the `EXPLAIN` from loading the compiler.
const SETTINGS: &[u8] = b"SELECT WHERE pg_catalog.set_config('jit', 'off', true) IS NULL";
/// Also asks for the plan that ignores the values. Without the other scans, a small table shows its
/// index too.
const SETTINGS_FOR_KEYS: &[u8] =
    b"SELECT WHERE pg_catalog.concat(pg_catalog.set_config('jit', 'off', true), \
    pg_catalog.set_config('plan_cache_mode', 'force_generic_plan', true), \
    pg_catalog.set_config('enable_seqscan', 'off', true), \
    pg_catalog.set_config('enable_bitmapscan', 'off', true)) IS NULL";
/// The beginnings of the steps that read a table.
const SCANS: [&str; 4] = [
    "Seq Scan",
    "Index Scan",
    "Index Only Scan",
    "Bitmap Heap Scan",
];
/// The beginnings of the other steps that a plan may have. `Hash` also stands for `Hash Left Join`
/// and `HashAggregate`, for example.
const STEPS: [&str; 25] = [
    "Aggregate",
    "Append",
    "Bitmap",
    "CTE Scan",
    "Delete on",
    "Gather",
    "Group",
    "Hash",
    "Incremental Sort",
    "Insert on",
    "Limit",
    "LockRows",
    "Materialize",
    "Memoize",
    "Merge",
    "MixedAggregate",
    "Nested Loop",
    "Result",
    "SetOp",
    "Sort",
    "Subquery Scan",
    "Unique",
    "Update on",
    "Values Scan",
    "WindowAgg",
];
/// The most bytes of the server's memory for one plan, by [`Explanation::memory`].
const MAX_MEMORY: usize = 1 << 20;
/// The bytes of a table that the planner may read whole, where it would otherwise look a row up.
const TINY_TABLE: u64 = 16 * 1024;

/// A table with this limit has over 16 pages. To find one row, the planner reads about five whole at most.
const INDEXED_TABLE: u64 = 256 * 1024;

/// The facts of a plan that may be kept.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Fitness {
    /// See [`Explanation::memory`].
    pub(super) memory: usize,
    /// The [limit](super::tables::Table::limit) from which a table's growth would bring no other plan.
    pub(super) settled_size: u64,
}

/// The server's plan for one template.
#[derive(Debug)]
pub(super) struct Explanation {
    parameters: Parameters,
    /// The bytes of the template.
    length: usize,
    lines: Vec<String>,
    /// The bytes of all lines that the server has sent.
    size: usize,
}

/// One step of a plan.
#[derive(Debug)]
struct Step<'a> {
    /// The bits of the parameters in its conditions.
    parameters: u64,
    scan: Option<Scan<'a>>,
}

#[derive(Debug)]
struct Scan<'a> {
    alias: &'a str,
    is_tiny: bool,
    /// The aliases of the rows that supply a whole unique key; empty if parameters and constants do.
    /// `None` if the scan looks up no unique key.
    key_from: Option<Vec<&'a str>>,
}

impl Explanation {
    /// Sends the questions about `template`, and returns the number of the statement that they
    /// prepare and close. Their settings last until the end of the transaction or savepoint.
    pub(super) fn request(commands: &mut Commands<'_>, template: &Template<'_>) -> (Self, u64) {
        // The statement keeps the plan that it was explained with, so it never runs.
        let number = commands.prepare(&template.sql, &template.types);
        let (settings, values) = match template.parameters.count {
            0 => (SETTINGS, String::new()),
            count => (
                SETTINGS_FOR_KEYS,
                format!("({})", vec!["NULL"; count].join(", ")),
            ),
        };
        let name = ServerName::of(number);
        let explain = [b"EXPLAIN (VERBOSE) EXECUTE ", &*name, values.as_bytes()];
        commands.run_text(settings, NO_VALUES);
        commands.run_text(&explain.concat(), NO_VALUES);
        commands.close(number);
        let explanation = Self {
            parameters: template.parameters,
            length: template.sql.len(),
            lines: Vec::new(),
            size: 0,
        };
        (explanation, number)
    }

    /// Takes a row of the answer.
    pub(super) fn add_row(&mut self, values: &[Option<&[u8]>]) {
        let [Some(line)] = values else {
            self.size += MAX_MEMORY;
            return;
        };
        self.size += line.len();
        if self.memory() <= MAX_MEMORY {
            self.lines.push(String::from_utf8_lossy(line).into_owned());
        }
    }

    /// The server's memory for the statement and its plan. On PostgreSQL 15, lookups, joins of 2 to 7
    /// tables and long conditions took from half of this to all of it.
    fn memory(&self) -> usize {
        24 * 1024 + 30 * self.length + 50 * self.size
    }

    /// Decides whether the plan may be kept.
    pub(super) fn judge(&self, tables: &Tables) -> Result<Fitness, Obstacle> {
        if self.memory() > MAX_MEMORY {
            return Err(Obstacle::TooLarge);
        }
        let steps = (self.lines).chunk_by(|_, next| !next.trim_start().starts_with("->"));
        let steps: Option<Vec<_>> = steps.map(|lines| Step::read(lines, tables)).collect();
        let steps = (steps.filter(|steps| !steps.is_empty())).ok_or(Obstacle::UnknownStep)?;
        if self.parameters.count > 0 && !suits_all_values(&steps, self.parameters) {
            return Err(Obstacle::NoUniqueKey);
        }
        let mut outputs =
            (self.lines.iter()).filter_map(|line| line.trim().strip_prefix("Output: "));
        if self.parameters.write.is_some() && outputs.any(may_take_number) {
            return Err(Obstacle::Sequence);
        }
        Ok(Fitness {
            memory: self.memory(),
            settled_size: self.settled_size(&steps),
        })
    }

    fn settled_size(&self, steps: &[Step<'_>]) -> u64 {
        let has_list = self.lines.iter().any(|line| line.contains(" = ANY ("));
        if self.parameters.write == Some(WriteKind::Insert) {
            0
        } else if !has_list && follows_only_keys(steps) {
            INDEXED_TABLE
        } else {
            u64::MAX
        }
    }
}

/// Whether the planner would choose these steps for any values of the `parameters`.
fn suits_all_values(steps: &[Step<'_>], parameters: Parameters) -> bool {
    // A value that the plan does not show may have removed a part of it.
    if steps.iter().fold(0, |all, step| all | step.parameters) != parameters.keys {
        return false;
    }
    let is_lookup = |step: &Step<'_>| {
        (step.scan.as_ref().and_then(|scan| scan.key_from.as_ref())).is_some_and(Vec::is_empty)
    };
    let are_only_in_lookups = (steps.iter()).all(|step| step.parameters == 0 || is_lookup(step));
    let needs_keys = parameters.has_limit || parameters.write == Some(WriteKind::Change);
    are_only_in_lookups && !needs_keys || follows_only_keys(steps)
}

/// Whether the plan starts from lookups, and reaches each other table by a unique key. A tiny table
/// may be read whole, if no value selects its rows.
fn follows_only_keys(steps: &[Step<'_>]) -> bool {
    let needs_key = |step: &&Step<'_>| {
        (step.scan.as_ref())
            .is_some_and(|scan| scan.key_from.is_some() || !scan.is_tiny || step.parameters != 0)
    };
    let scans = steps.iter().filter(needs_key);
    let mut left: Vec<_> = scans.filter_map(|step| step.scan.as_ref()).collect();
    let mut reached = Vec::new();
    while let Some(next) = left.iter().position(|scan| {
        (scan.key_from.as_ref()).is_some_and(|from| from.iter().all(|row| reached.contains(row)))
    }) {
        reached.push(left.swap_remove(next).alias);
    }
    left.is_empty() && !reached.is_empty()
}

impl<'a> Step<'a> {
    /// `None` if the step is not listed, or reads another table than `tables`.
    fn read(lines: &'a [String], tables: &Tables) -> Option<Self> {
        let (head, details) = lines.split_first()?;
        let (head, _costs) = head
            .trim_start_matches([' ', '-', '>'])
            .rsplit_once("  (cost=")?;
        let head = ["Parallel ", "Partial ", "Finalize "]
            .iter()
            .fold(head, |head, prefix| head.trim_start_matches(prefix));
        let details = details.iter().map(|line| line.trim_start());
        let conditions = details.clone().filter(|line| !line.starts_with("Output: "));
        let parameters = (conditions.flat_map(tokens))
            .filter_map(|(_, token)| parameter_bit(token))
            .fold(0, |all, bit| all | bit);
        let scan = if SCANS.iter().any(|scan| head.starts_with(scan)) {
            let condition = details
                .clone()
                .find_map(|line| line.strip_prefix("Index Cond: "));
            Some(Scan::read(head, condition.unwrap_or(""), tables)?)
        } else {
            STEPS.iter().find(|step| head.starts_with(*step))?;
            None
        };
        Some(Self { parameters, scan })
    }
}

impl<'a> Scan<'a> {
    /// Reads a `head` such as `Index Scan using t_pkey on public.t alias`.
    fn read(head: &'a str, condition: &'a str, tables: &Tables) -> Option<Self> {
        let words: Vec<_> = tokens(head).map(|(_, token)| token).collect();
        let (before, schema, name, alias) = match words[..] {
            [ref before @ .., "on", schema, ".", name] => (before, schema, name, name),
            [ref before @ .., "on", schema, ".", name, alias] => (before, schema, name, alias),
            _ => return None,
        };
        let table = tables.find(&format!("{schema}.{name}"))?;
        let key_from = match before {
            [.., "using", index] => key_sources(condition, &format!("{schema}.{index}"), tables),
            _ => None,
        };
        Some(Self {
            alias,
            is_tiny: table.limit.is_some_and(|limit| limit <= TINY_TABLE),
            key_from,
        })
    }
}

fn tokens(line: &str) -> impl Iterator<Item = (LexemeKind, &str)> {
    lexemes(Dialect::Pgsql, line).map(|token| (token.kind, line.get(token.span).unwrap_or("")))
}

/// See [`Scan::key_from`]. `condition` is like `(((t.a)::text = $1) AND (t.b = u.id) AND (t.c > 2))`.
fn key_sources<'a>(condition: &'a str, index: &str, tables: &Tables) -> Option<Vec<&'a str>> {
    let all = tokens(condition).filter(|(_, token)| !["(", ")"].contains(token));
    let all: Vec<_> = all.collect();
    let terms = all.split(|(_, token)| *token == "AND");
    let equalities: Vec<_> = terms.filter_map(equality).collect();
    let mut columns = tables.key_of(index).peekable();
    columns.peek()?;
    columns.try_fold(Vec::new(), |mut all, column| {
        let (_, sources) = equalities.iter().find(|(equated, _)| *equated == column)?;
        all.extend(sources);
        Some(all)
    })
}

/// The column that a `term` without parentheses compares by `=` with one value, or with a list that
/// the text shows. Also returns the aliases in that value.
fn equality<'a>(term: &[(LexemeKind, &'a str)]) -> Option<(&'a str, Vec<&'a str>)> {
    let is_operator = |kind| matches!(kind, LexemeKind::Symbol(byte) if !b":.".contains(&byte));
    let (left, right) = term.split_at(term.iter().position(|(kind, _)| is_operator(*kind))?);
    let ([_, (_, "."), (_, column), ..], [(_, "="), value @ ..]) = (left, right) else {
        return None;
    };
    let is_bounded = match value {
        [(_, "ANY"), (kind, list), ..] => *kind == LexemeKind::String || *list == "ARRAY",
        _ => value.iter().all(|(_, token)| *token != "SubPlan"),
    };
    let aliases = value.windows(2).filter(|pair| pair[1].1 == ".");
    is_bounded.then(|| (*column, aliases.map(|pair| pair[0].1).collect()))
}

#[cfg(test)]
mod tests {
    use super::*;

    const BY_ID: &str = "-> Index Scan using t_pkey on s.t\n Index Cond: (t.id = $1)";
    const ALL_OF_U: &str = "-> Seq Scan on s.u";
    const U_OF_T: &str = "-> Index Scan using u_pkey on s.u x\n Index Cond: (x.id = t.u)";
    const TINY: &str = "-> Index Scan using tiny_pkey on s.tiny";

    fn judge(parameters: Parameters, plan: &str) -> Result<Fitness, Obstacle> {
        let tables = Tables::of(
            &[("t", None), ("u", Some("32768")), ("tiny", Some("8192"))],
            &[
                ("t_pkey", "id"),
                ("u_pkey", "id"),
                ("\"U\"", "a"),
                ("\"U\"", "\"B\""),
            ],
        );
        let mut explanation = Explanation {
            parameters,
            length: 100,
            lines: Vec::new(),
            size: 0,
        };
        for line in plan.lines() {
            let costs = if line.contains("->") {
                "  (cost=0.29..8.31 rows=1 width=4)"
            } else {
                ""
            };
            explanation.add_row(&[Some(format!("{line}{costs}").as_bytes())]);
        }
        explanation.judge(&tables)
    }

    fn is_proved(keys: u64, has_limit: bool, plan: &str) -> bool {
        let parameters = Parameters {
            count: keys.count_ones() as usize + usize::from(has_limit),
            keys,
            has_limit,
            write: None,
        };
        match judge(parameters, plan) {
            Ok(_) => true,
            Err(Obstacle::NoUniqueKey) => false,
            Err(other) => panic!("{other:?}: {plan}"),
        }
    }

    #[test]
    fn each_value_must_select_a_row_by_a_unique_key() {
        let of_pair = |condition| {
            format!("-> Index Only Scan Backward using \"U\" on s.u\n Index Cond: {condition}")
        };
        for (keys, plan, expected) in [
            (1, BY_ID.into(), true),
            (3, format!("{BY_ID}\n Filter: (t.kind = $2)"), true),
            (
                1,
                format!("{BY_ID}\n{ALL_OF_U}\n Filter: (u.a = '$1')"),
                true,
            ),
            (3, BY_ID.replace("$1", "ANY (ARRAY[$1, $2])"), true),
            (3, of_pair("((u.a = $1) AND ((u.\"B\")::text = $2))"), true),
            (1, of_pair("(u.a = $1)"), false),
            (1, of_pair("((u.a = $1) AND (u.\"B\" >= 2))"), false),
            (1, of_pair("((u.a = $1) AND (u.\"B\" IS NULL))"), false),
            (1, of_pair("((u.a = $1) AND (u.\"B\" = ANY ($0)))"), false),
            (1, BY_ID.replace("t_pkey", "t_id_idx"), false),
            (
                1,
                format!("{BY_ID}\n{ALL_OF_U}\n Filter: (u.a = $1)"),
                false,
            ),
            (3, BY_ID.into(), false),
        ] {
            assert_eq!(is_proved(keys, false, &plan), expected, "{plan}");
        }
    }

    #[test]
    fn a_value_may_filter_a_joined_row_only_if_the_join_starts_from_a_lookup() {
        let filtered = format!("{U_OF_T}\n Filter: (x.tenant = $1)");
        let by_id = BY_ID.replace("$1", "7");
        for (outer, expected) in [
            (by_id.clone(), true),
            (format!("{by_id}\n{TINY}"), true),
            ("-> Index Scan Backward using t_pkey on s.t".into(), false),
            (format!("{by_id}\n{ALL_OF_U}"), false),
            (format!("{by_id}\n{TINY}\n Filter: (tiny.a = $1)"), false),
            (format!("{TINY} t"), false),
        ] {
            let plan = format!("-> Nested Loop\n{outer}\n{filtered}");
            assert_eq!(is_proved(1, false, &plan), expected, "{plan}");
        }
    }

    #[test]
    fn a_limit_may_be_a_parameter_only_if_keys_bound_all_rows() {
        assert!(is_proved(1, true, &format!("{BY_ID}\n{U_OF_T}\n{TINY}")));
        assert!(!is_proved(1, true, &format!("{BY_ID}\n{ALL_OF_U}")));
        assert!(!is_proved(0, true, TINY));
    }

    #[test]
    fn only_lookups_of_single_rows_need_no_check_of_a_grown_tables_size() {
        for (plan, expected) in [
            (format!("{BY_ID}\n{U_OF_T}\n{TINY}"), INDEXED_TABLE),
            (BY_ID.replace("$1", "ANY (ARRAY[$1, 2])"), u64::MAX),
            (format!("{BY_ID}\n{ALL_OF_U}"), u64::MAX),
        ] {
            let parameters = Parameters {
                count: 1,
                keys: 1,
                ..Parameters::default()
            };
            assert_eq!(judge(parameters, &plan).unwrap().settled_size, expected);
        }
    }

    #[test]
    fn a_plan_has_only_listed_steps_known_tables_and_a_bounded_size() {
        let long = format!("{ALL_OF_U}\n Filter: {}", "(u.a = 1) OR ".repeat(2000));
        for (plan, expected) in [
            (
                "-> Function Scan on pg_catalog.unnest",
                Obstacle::UnknownStep,
            ),
            ("-> Foreign Scan on s.u", Obstacle::UnknownStep),
            ("-> Seq Scan on other.u", Obstacle::UnknownStep),
            (&long, Obstacle::TooLarge),
        ] {
            assert_eq!(judge(Parameters::default(), plan), Err(expected));
        }
    }

    #[test]
    fn a_write_adds_one_row_or_selects_its_rows_by_a_unique_key() {
        use WriteKind::{Change, Insert};
        for (kind, keys, plan, expected) in [
            (
                Insert,
                0,
                "-> Insert on s.t\n-> Result\n Output: $1, $2".into(),
                true,
            ),
            (
                Insert,
                0,
                "-> Insert on s.t\n-> Result\n Output: nextval('t_id_seq'::regclass), $1".into(),
                false,
            ),
            (
                Insert,
                0,
                "-> Insert on s.t\n-> Result\n Output: gen_random_uuid(), NULL::character varying(9), ($1)::numeric(4,1), 'next_id()'::text".into(),
                true,
            ),
            (
                Insert,
                0,
                "-> Insert on s.t\n-> Result\n Output: s.next_id(), $1".into(),
                false,
            ),
            (
                Change,
                1,
                format!("-> Update on s.t\n{BY_ID}\n Output: $2"),
                true,
            ),
            (
                Change,
                0,
                format!("-> Update on s.u\n{ALL_OF_U}\n Output: $2"),
                false,
            ),
            (Change, 0, format!("-> Delete on s.tiny\n{TINY}"), false),
        ] {
            let parameters = Parameters {
                count: 2,
                keys,
                has_limit: false,
                write: Some(kind),
            };
            assert_eq!(judge(parameters, &plan).is_ok(), expected, "{plan}");
        }
    }
}
