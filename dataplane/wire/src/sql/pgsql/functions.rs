//! The built-in functions that make a SELECT more than a read.

use std::sync::LazyLock;

use crate::sql::Effects;

/// The effect of a call on its statement.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Call {
    /// The function cannot, or must not, run on a standby.
    pub(super) writes: bool,
    /// The function's effects on the session.
    pub(super) effects: Effects,
}

const fn writes(effects: Effects) -> Call {
    Call {
        writes: true,
        effects,
    }
}

/// Functions by their exact names.
const EXACT: &[(&str, Call)] = &[
    ("nextval", writes(Effects::NEXTVAL)),
    ("setval", writes(Effects::NEXTVAL)),
    ("currval", writes(Effects::LAST_INSERT_ID)),
    ("lastval", writes(Effects::LAST_INSERT_ID)),
    ("set_config", writes(Effects::SET_CONFIG)),
    ("setseed", writes(Effects::SEED)),
    ("pg_notify", writes(Effects::NONE)),
    ("loread", writes(Effects::NONE)),
    ("lowrite", writes(Effects::NONE)),
    ("txid_current", writes(Effects::NONE)),
    ("pg_current_xact_id", writes(Effects::NONE)),
    ("pg_export_snapshot", writes(Effects::NONE)),
    ("pg_drop_replication_slot", writes(Effects::NONE)),
    ("pg_switch_wal", writes(Effects::NONE)),
    ("pg_promote", writes(Effects::NONE)),
    ("pg_reload_conf", writes(Effects::NONE)),
    ("pg_rotate_logfile", writes(Effects::NONE)),
    ("pg_terminate_backend", writes(Effects::NONE)),
    ("pg_cancel_backend", writes(Effects::NONE)),
    ("pg_log_standby_snapshot", writes(Effects::NONE)),
    ("pg_import_system_collations", writes(Effects::NONE)),
    ("pg_nextoid", writes(Effects::NONE)),
    ("pg_restore_relation_stats", writes(Effects::NONE)),
    ("pg_restore_attribute_stats", writes(Effects::NONE)),
    ("pg_clear_relation_stats", writes(Effects::NONE)),
    ("pg_clear_attribute_stats", writes(Effects::NONE)),
    ("pg_copy_logical_replication_slot", writes(Effects::NONE)),
    ("pg_copy_physical_replication_slot", writes(Effects::NONE)),
    ("brin_summarize_new_values", writes(Effects::NONE)),
    ("brin_summarize_range", writes(Effects::NONE)),
    ("brin_desummarize_range", writes(Effects::NONE)),
    ("gin_clean_pending_list", writes(Effects::NONE)),
    // These belong to `contrib`. A standby refuses the first only after it has changed its files.
    ("pg_truncate_visibility_map", writes(Effects::NONE)),
    ("heap_force_kill", writes(Effects::NONE)),
    ("heap_force_freeze", writes(Effects::NONE)),
    ("bt_index_parent_check", writes(Effects::NONE)),
    // A client that learns the id may use it for as long as its session lives.
    (
        "pg_backend_pid",
        Call {
            writes: false,
            effects: Effects::HIDDEN,
        },
    ),
];

/// Functions by the prefixes of their names; the first match counts.
const PREFIXES: &[(&str, Call)] = &[
    ("pg_advisory_xact_", writes(Effects::NONE)),
    ("pg_try_advisory_xact_", writes(Effects::NONE)),
    ("pg_advisory_unlock", writes(Effects::MAY_UNPIN)),
    ("pg_advisory_", writes(Effects::LOCK)),
    // The function may fail to get the lock.
    (
        "pg_try_advisory_",
        writes(Effects::LOCK.with(Effects::MAY_UNPIN)),
    ),
    ("pg_logical_", writes(Effects::NONE)),
    ("pg_create_", writes(Effects::NONE)),
    ("pg_replication_origin_", writes(Effects::HIDDEN)),
    ("pg_replication_", writes(Effects::NONE)),
    ("pg_current_wal_", writes(Effects::NONE)),
    ("pg_walfile_name", writes(Effects::NONE)),
    ("pg_wal_replay_", writes(Effects::NONE)),
    ("pg_stat_reset", writes(Effects::NONE)),
    ("lo_", writes(Effects::NONE)),
    // The dblink connection lives as long as the server process, which no other client may then
    // get.
    ("dblink_connect", writes(Effects::HIDDEN)),
    ("dblink", writes(Effects::CALLS_UNKNOWN)),
    ("query_to_xml", writes(Effects::CALLS_UNKNOWN)),
    ("cursor_to_xml", writes(Effects::NONE)),
    ("pg_backup_", writes(Effects::HIDDEN)),
];

/// Functions and types that leave nothing in the session: those of PostgreSQL 15 (`pg_proc` and
/// `pg_type` of its `postgres.bki`) and what 16 to 18 added. A name that is missing here only
/// causes an occasional read of the catalog.
static HARMLESS: LazyLock<Vec<&str>> =
    LazyLock::new(|| include_str!("harmless.txt").lines().collect());
/// The longest name that PostgreSQL distinguishes.
const LONGEST: usize = 63;

/// The reserved words that a parenthesis may follow (`pg_get_keywords()`, R and C). They name a
/// user's function only in quotes.
const RESERVED: &[&str] = &[
    "all",
    "analyze",
    "and",
    "any",
    "array",
    "as",
    "between",
    "case",
    "cast",
    "character",
    "check",
    "coalesce",
    "current_date",
    "current_time",
    "current_timestamp",
    "dec",
    "decimal",
    "default",
    "distinct",
    "do",
    "else",
    "except",
    "exists",
    "float",
    "foreign",
    "from",
    "greatest",
    "group",
    "grouping",
    "having",
    "in",
    "intersect",
    "lateral",
    "least",
    "limit",
    "localtime",
    "localtimestamp",
    "nchar",
    "not",
    "nullif",
    "offset",
    "on",
    "only",
    "or",
    "precision",
    "primary",
    "references",
    "returning",
    "row",
    "select",
    "some",
    "then",
    "treat",
    "trim",
    "union",
    "unique",
    "using",
    "values",
    "when",
    "where",
    "window",
    "with",
    "xmlattributes",
    "xmlconcat",
    "xmlelement",
    "xmlforest",
    "xmlnamespaces",
    "xmlparse",
    "xmlpi",
    "xmlroot",
    "xmlserialize",
    "xmltable",
];

/// The unreserved words that begin a clause, each with the preceding words after which no function
/// can be called. Other words of the grammar are rare before a parenthesis. They are taken for
/// functions, which the catalog then shows not to exist.
const CLAUSES: &[(&str, &[&str])] = &[
    ("by", &["group", "order", "partition"]),
    ("conflict", &["on"]),
    ("filter", &[")"]),
    ("key", &["foreign", "primary"]),
    ("materialized", &["as", "not"]),
    ("over", &[")"]),
    ("set", &["update"]),
    ("sets", &["grouping"]),
];

fn find(words: &[&str], name: &[u8]) -> bool {
    let mut folded = [0; LONGEST];
    let Some(folded) = folded.get_mut(..name.len()) else {
        return false;
    };
    folded.copy_from_slice(name);
    folded.make_ascii_lowercase();
    words
        .binary_search_by(|known| known.as_bytes().cmp(folded))
        .is_ok()
}

/// Whether a call of `name` surely leaves nothing in the session.
pub(super) fn is_harmless(name: &[u8]) -> bool {
    find(&HARMLESS, name)
}

/// Whether the unquoted `word` is part of the grammar here, and not a function. `before` is the
/// preceding word or symbol. After a dot, any word can be a function.
pub(super) fn is_grammar(word: &[u8], before: &[u8]) -> bool {
    if before == b"." {
        return false;
    }
    let is_it = |known: &&str| known.as_bytes().eq_ignore_ascii_case(before);
    find(RESERVED, word)
        || CLAUSES.iter().any(|(clause, behind)| {
            clause.as_bytes().eq_ignore_ascii_case(word) && behind.iter().any(is_it)
        })
}

fn has_prefix(name: &[u8], prefix: &str) -> bool {
    (name.get(..prefix.len())).is_some_and(|start| start.eq_ignore_ascii_case(prefix.as_bytes()))
}

/// Whether the function runs a query that it gets as a text.
pub(super) fn runs_text(name: &[u8]) -> bool {
    has_prefix(name, "crosstab")
        || has_prefix(name, "query_to_xml")
        || name.eq_ignore_ascii_case(b"ts_stat")
        || name.eq_ignore_ascii_case(b"ts_rewrite")
}

/// Whether a call of the function may list the connection's prepared statements.
pub(super) fn lists_statements(name: &[u8]) -> bool {
    name.eq_ignore_ascii_case(b"pg_prepared_statement")
        || has_prefix(name, "table_to_xml")
        || has_prefix(name, "schema_to_xml")
}

/// The effect of calling `name`; `None` for a harmless or unknown function.
pub(super) fn lookup(name: &[u8]) -> Option<Call> {
    if !matches!(
        name.first().map(u8::to_ascii_lowercase),
        Some(b'b' | b'c' | b'd' | b'g' | b'h' | b'l' | b'n' | b'p' | b'q' | b's' | b't')
    ) {
        return None;
    }
    let exact = EXACT
        .iter()
        .find(|(known, _)| known.as_bytes().eq_ignore_ascii_case(name));
    let prefix = || PREFIXES.iter().find(|(known, _)| has_prefix(name, known));
    exact.or_else(prefix).map(|(_, call)| *call)
}

/// The prefixes of the built-in functions that leave or read session state, or run SQL that they
/// are given.
pub fn stateful_pgsql_builtins() -> impl Iterator<Item = &'static str> {
    let all = EXACT.iter().chain(PREFIXES);
    all.filter(|(_, call)| !call.effects.without(Effects::NEXTVAL).is_empty())
        .map(|(name, _)| *name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn harmless_names_are_found_in_any_case() {
        assert!(HARMLESS.is_sorted() && RESERVED.is_sorted());
        for name in ["count", "LOWER", "jsonb_agg", "varchar", "row_number"] {
            assert!(is_harmless(name.as_bytes()), "{name}");
        }
        for name in [
            "",
            "mine",
            "sets",
            "check",
            "set_config",
            "ts_stat",
            "query_to_xml",
            "nextval",
            &"x".repeat(100),
        ] {
            assert!(!is_harmless(name.as_bytes()), "{name}");
        }
    }
}
