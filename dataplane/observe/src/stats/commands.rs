//! Statement statistics by command class: `stats_*_commands_counters`. Each digest is classified
//! once, by its first words.

use std::sync::LazyLock;

use quorumsql_types::{Counter, Protocol};
use quorumsql_wire::sql::StatementClass;

const MYSQL: &str = "\
    UNKNOWN ALTER_TABLE ALTER_VIEW ANALYZE_TABLE BEGIN CALL CHANGE_MASTER COMMIT CREATE_DATABASE CREATE_INDEX CREATE_TABLE \
    CREATE_TEMPORARY CREATE_TRIGGER CREATE_USER CREATE_VIEW DEALLOCATE DELETE DESCRIBE DROP_DATABASE DROP_INDEX DROP_TABLE \
    DROP_TRIGGER DROP_USER DROP_VIEW GRANT EXECUTE EXPLAIN FLUSH INSERT KILL LOAD LOCK_TABLE OPTIMIZE PREPARE PURGE \
    RELEASE_SAVEPOINT RENAME_TABLE RESET_MASTER RESET_SLAVE REPLACE REVOKE ROLLBACK ROLLBACK_SAVEPOINT SAVEPOINT SELECT \
    SELECT_FOR_UPDATE SET SHOW_TABLE_STATUS START_TRANSACTION TRUNCATE_TABLE UNLOCK_TABLES UPDATE USE SHOW";
const PGSQL: &str = "\
    UNKNOWN SELECT INSERT UPDATE DELETE MERGE TRUNCATE COPY CALL REFRESH_MATERIALIZED_VIEW IMPORT_FOREIGN_SCHEMA GRANT REVOKE \
    COMMENT NOTIFY LISTEN UNLISTEN LOCK CHECKPOINT REINDEX VACUUM ANALYZE EXPLAIN EXECUTE PREPARE DEALLOCATE FETCH MOVE SAVEPOINT \
    ROLLBACK_TO_SAVEPOINT RELEASE_SAVEPOINT BEGIN COMMIT ROLLBACK DECLARE_CURSOR CLOSE_CURSOR DISCARD SHOW SET RESET";
/// PostgreSQL's object types. Each type has a CREATE, an ALTER and a DROP class.
const PGSQL_OBJECTS: &str = "\
    TABLE INDEX VIEW MATERIALIZED_VIEW SEQUENCE SCHEMA FUNCTION PROCEDURE AGGREGATE OPERATOR TYPE DOMAIN TRIGGER RULE EXTENSION \
    POLICY ROLE USER DATABASE COLLATION TEXT_SEARCH_CONFIGURATION TEXT_SEARCH_DICTIONARY TEXT_SEARCH_TEMPLATE TEXT_SEARCH_PARSER \
    FOREIGN_TABLE FOREIGN_DATA_WRAPPER SERVER USER_MAPPING";

/// The class names of each protocol. Index 0 is UNKNOWN.
static CLASSES: LazyLock<[Vec<String>; 2]> = LazyLock::new(|| {
    let definitions = PGSQL_OBJECTS
        .split(' ')
        .flat_map(|object| ["CREATE", "ALTER", "DROP"].map(|verb| format!("{verb}_{object}")));
    [
        MYSQL.split(' ').map(String::from).collect(),
        PGSQL
            .split(' ')
            .map(String::from)
            .chain(definitions)
            .collect(),
    ]
});

/// Upper bounds of the buckets in microseconds; one more bucket takes the rest.
const BOUNDS: [u64; 11] = [
    100, 500, 1_000, 5_000, 10_000, 50_000, 100_000, 500_000, 1_000_000, 5_000_000, 10_000_000,
];

/// One worker's counters for each command class: total microseconds, and executions by duration
/// bucket.
#[derive(Debug)]
pub struct CommandCells(Box<[(Counter, [Counter; BOUNDS.len() + 1])]>);

impl Default for CommandCells {
    fn default() -> Self {
        Self(
            (0..CLASSES[0].len().max(CLASSES[1].len()))
                .map(|_| Default::default())
                .collect(),
        )
    }
}

impl CommandCells {
    /// Counts one execution. `class` comes from [`classify`]. Only the owning worker may call this.
    #[inline]
    pub fn record(&self, class: u64, micros: u64) {
        let (time, buckets) = &self.0[class as usize];
        time.add(micros);
        buckets[BOUNDS.iter().take_while(|bound| micros > **bound).count()].add(1);
    }
}

/// A row of `stats_*_commands_counters`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CommandRow {
    /// The name of the command class.
    pub name: &'static str,
    /// The total duration of all executions, in microseconds.
    pub micros: u64,
    /// Executions by duration, from `cnt_100us` to `cnt_INFs`.
    pub buckets: [u64; BOUNDS.len() + 1],
}

impl CommandRow {
    /// The inclusive upper bounds of all buckets but the last, in microseconds.
    pub const BOUNDS: [u64; BOUNDS.len()] = BOUNDS;
}

/// Returns a row for each command class, summed over the workers.
pub fn sum(protocol: Protocol, workers: &[&CommandCells]) -> Vec<CommandRow> {
    let row = |(class, name): (usize, &'static String)| CommandRow {
        name,
        micros: workers.iter().map(|cells| cells.0[class].0.get()).sum(),
        buckets: std::array::from_fn(|bucket| {
            workers
                .iter()
                .map(|cells| cells.0[class].1[bucket].get())
                .sum()
        }),
    };
    CLASSES[protocol.index()]
        .iter()
        .enumerate()
        .map(row)
        .collect()
}

/// The name of a digest text's command class.
pub(crate) fn name(protocol: Protocol, class: StatementClass, text: &[u8]) -> &'static str {
    &CLASSES[protocol.index()][classify(protocol, class, text) as usize]
}

/// The index of a digest text's command class.
#[cold]
pub fn classify(protocol: Protocol, class: StatementClass, text: &[u8]) -> u64 {
    let start = String::from_utf8_lossy(&text[..text.len().min(256)]).to_ascii_uppercase();
    let start = start
        .strip_prefix("/*")
        .and_then(|comment| comment.split_once("*/"))
        .map_or(start.as_str(), |(_, rest)| rest);
    let is_modifier = |word: &str| {
        matches!(
            word,
            "" | "UNIQUE" | "FULLTEXT" | "SPATIAL" | "UNLOGGED" | "TEMP" | "WORK"
        )
    };
    let start = start.replace(" OR REPLACE ", " ");
    let words: Vec<&str> = start
        .split(|c: char| !c.is_alphanumeric() && c != '_')
        .filter(|word| !is_modifier(word))
        .take(4)
        .collect();
    let words: &[&str] = match (protocol, words.as_slice()) {
        (Protocol::Mysql, ["SELECT" | "WITH", ..]) if class == StatementClass::LockingRead => {
            &["SELECT_FOR_UPDATE"]
        }
        (_, ["WITH" | "VALUES" | "TABLE", ..])
            if matches!(class, StatementClass::Read | StatementClass::LockingRead) =>
        {
            &["SELECT"]
        }
        (_, ["RELEASE", ..]) => &["RELEASE_SAVEPOINT"],
        (Protocol::Mysql, ["ROLLBACK", "TO", ..]) => &["ROLLBACK_SAVEPOINT"],
        (
            Protocol::Mysql,
            [verb @ ("LOCK" | "TRUNCATE"), ..] | [verb @ "DROP", "TEMPORARY", ..],
        ) => &[verb, "TABLE"],
        (Protocol::Mysql, [verb, "SCHEMA", ..]) => &[verb, "DATABASE"],
        (Protocol::Mysql, ["DESC", ..]) => &["DESCRIBE"],
        (Protocol::Pgsql, ["ROLLBACK", "TO", ..]) => &["ROLLBACK_TO_SAVEPOINT"],
        (Protocol::Pgsql, [verb @ ("DECLARE" | "CLOSE"), ..]) => &[verb, "CURSOR"],
        (Protocol::Pgsql, [verb, "TEMPORARY", object, ..]) => &[verb, object],
        (Protocol::Pgsql, ["START", ..]) => &["BEGIN"],
        (Protocol::Pgsql, ["END", ..]) => &["COMMIT"],
        (Protocol::Pgsql, ["ABORT", ..]) => &["ROLLBACK"],
        (_, words) => words,
    };
    let find = |name: String| {
        CLASSES[protocol.index()]
            .iter()
            .position(|class| *class == name)
    };
    (1..=words.len())
        .rev()
        .find_map(|count| find(words[..count].join("_")))
        .unwrap_or(0) as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_words_give_the_class() {
        use StatementClass::{LockingRead, Other, Read};
        for (text, class, expected) in [
            ("(select ?)", Read, ["SELECT", "SELECT"]),
            (
                "/* update */ WITH a AS (SELECT ?) TABLE a",
                Read,
                ["SELECT", "SELECT"],
            ),
            (
                "SELECT a FROM t FOR UPDATE",
                LockingRead,
                ["SELECT_FOR_UPDATE", "SELECT"],
            ),
            (
                "create or replace view v",
                Other,
                ["CREATE_VIEW", "CREATE_VIEW"],
            ),
            (
                "CREATE UNIQUE INDEX i",
                Other,
                ["CREATE_INDEX", "CREATE_INDEX"],
            ),
            (
                "CREATE TEMPORARY TABLE t",
                Other,
                ["CREATE_TEMPORARY", "CREATE_TABLE"],
            ),
            (
                "DROP TEXT SEARCH PARSER p",
                Other,
                ["UNKNOWN", "DROP_TEXT_SEARCH_PARSER"],
            ),
            (
                "ROLLBACK WORK TO a",
                Other,
                ["ROLLBACK_SAVEPOINT", "ROLLBACK_TO_SAVEPOINT"],
            ),
            ("START TRANSACTION", Other, ["START_TRANSACTION", "BEGIN"]),
            ("TRUNCATE t", Other, ["TRUNCATE_TABLE", "TRUNCATE"]),
            ("SHOW TABLE STATUS", Other, ["SHOW_TABLE_STATUS", "SHOW"]),
            ("", Other, ["UNKNOWN", "UNKNOWN"]),
        ] {
            let name = |protocol: Protocol| {
                &CLASSES[protocol.index()][classify(protocol, class, text.as_bytes()) as usize]
            };
            assert_eq!(
                [Protocol::Mysql, Protocol::Pgsql].map(name),
                expected,
                "{text}"
            );
        }
    }

    #[test]
    fn a_bucket_includes_its_upper_bound() {
        let cells = CommandCells::default();
        [0, 100, 101, 10_000_000, 10_000_001]
            .into_iter()
            .for_each(|micros| cells.record(1, micros));
        let expected = CommandRow {
            name: "SELECT",
            micros: 40_000_404,
            buckets: [4, 2, 0, 0, 0, 0, 0, 0, 0, 0, 2, 2],
        };
        assert_eq!(sum(Protocol::Pgsql, &[&cells, &cells])[1], expected);
    }
}
