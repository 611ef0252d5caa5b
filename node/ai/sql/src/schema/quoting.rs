//! Writes names as a statement must: quoted only where the server needs it, because a model copies
//! the quotes that it sees and pays for them.

use quorumsql_wire::sql::{Dialect, quote};

/// The words that some version of MySQL or MariaDB does not read as a name, sorted. MariaDB cannot
/// be asked which of its keywords these are.
#[rustfmt::skip]
const MYSQL_RESERVED: &[&str] = &[
    "accessible", "add", "all", "alter", "analyze", "and", "as", "asc", "asensitive", "before",
    "between", "bigint", "binary", "blob", "both", "by", "call", "cascade", "case", "change",
    "char", "character", "check", "collate", "column", "condition", "constraint", "continue",
    "conversion", "convert", "create", "cross", "cube", "cume_dist", "current_date", "current_role",
    "current_time", "current_timestamp", "current_user", "cursor", "database", "databases",
    "day_hour", "day_microsecond", "day_minute", "day_second", "dec", "decimal", "declare",
    "default", "delayed", "delete", "delete_domain_id", "dense_rank", "desc", "describe",
    "deterministic", "distinct", "distinctrow", "div", "do_domain_ids", "double", "drop", "dual",
    "each", "else", "elseif", "empty", "enclosed", "escaped", "except", "exists", "exit", "explain",
    "external", "false", "fetch", "first_value", "float", "float4", "float8", "for", "force",
    "foreign", "from", "fulltext", "function", "generated", "get", "grant", "group", "grouping",
    "groups", "having", "high_priority", "hour_microsecond", "hour_minute", "hour_second", "if",
    "ignore", "ignore_domain_ids", "in", "index", "infile", "inner", "inout", "insensitive",
    "insert", "int", "int1", "int2", "int3", "int4", "int8", "integer", "intersect", "interval",
    "into", "io_after_gtids", "io_before_gtids", "is", "iterate", "join", "json_table", "key",
    "keys", "kill", "lag", "last_value", "lateral", "lead", "leading", "leave", "left", "library",
    "like", "limit", "linear", "lines", "load", "localtime", "localtimestamp", "lock", "long",
    "longblob", "longtext", "loop", "low_priority", "manual", "master_bind",
    "master_demote_to_replica", "master_demote_to_slave", "master_ssl_verify_server_cert", "match",
    "maxvalue", "mediumblob", "mediumint", "mediumtext", "middleint", "minute_microsecond",
    "minute_second", "mod", "modifies", "natural", "no_write_to_binlog", "not", "nth_value",
    "ntile", "null", "numeric", "of", "offset", "on", "optimize", "optimizer_costs", "option",
    "optionally", "or", "order", "out", "outer", "outfile", "over", "page_checksum", "parallel",
    "parse_vcol_expr", "partition", "percent_rank", "portion", "precision", "primary", "procedure",
    "purge", "qualify", "range", "rank", "read", "read_write", "reads", "real", "recursive",
    "ref_system_id", "references", "regexp", "release", "rename", "repeat", "replace", "require",
    "resignal", "restrict", "return", "returning", "revoke", "right", "rlike", "row", "row_number",
    "rows", "schema", "schemas", "second_microsecond", "select", "sensitive", "separator", "set",
    "sets", "show", "signal", "smallint", "spatial", "specific", "sql", "sql_after_gtids",
    "sql_before_gtids", "sql_big_result", "sql_buffer_result", "sql_cache", "sql_calc_found_rows",
    "sql_no_cache", "sql_small_result", "sqlexception", "sqlstate", "sqlwarning", "ssl", "starting",
    "stats_auto_recalc", "stats_persistent", "stats_sample_pages", "stored", "straight_join",
    "system", "table", "tablesample", "terminated", "then", "tinyblob", "tinyint", "tinytext", "to",
    "to_date", "trailing", "trigger", "true", "undo", "union", "unique", "unlock", "unsigned",
    "update", "usage", "use", "using", "utc_date", "utc_time", "utc_timestamp", "values",
    "varbinary", "varchar", "varcharacter", "varying", "vector", "virtual", "when", "where",
    "while", "window", "with", "write", "xor", "year_month", "zerofill",
];

/// PostgreSQL's keywords that cannot name a table or a column, sorted.
#[rustfmt::skip]
const PGSQL_RESERVED: &[&str] = &[
    "all", "analyse", "analyze", "and", "any", "array", "as", "asc", "asymmetric", "authorization",
    "binary", "both", "case", "cast", "check", "collate", "collation", "column", "concurrently",
    "constraint", "create", "cross", "current_catalog", "current_date", "current_role",
    "current_schema", "current_time", "current_timestamp", "current_user", "default", "deferrable",
    "desc", "distinct", "do", "else", "end", "except", "false", "fetch", "for", "foreign", "freeze",
    "from", "full", "grant", "group", "having", "ilike", "in", "initially", "inner", "intersect",
    "into", "is", "isnull", "join", "lateral", "leading", "left", "like", "limit", "localtime",
    "localtimestamp", "natural", "not", "notnull", "null", "offset", "on", "only", "or", "order",
    "outer", "overlaps", "placing", "primary", "references", "returning", "right", "select",
    "session_user", "similar", "some", "symmetric", "system_user", "table", "tablesample", "then",
    "to", "trailing", "true", "union", "unique", "user", "using", "variadic", "verbose", "when",
    "where", "window", "with",
];

/// `name` as a statement must write it.
#[must_use]
pub fn sql_name(dialect: Dialect, name: &str) -> String {
    let is_word = |word: &str| {
        let is_letter = |c: char| c == '_' || c.is_ascii_lowercase();
        word.starts_with(is_letter) && word.chars().all(|c| is_letter(c) || c.is_ascii_digit())
    };
    let is_plain = match dialect {
        // MySQL keeps the case of a name, and reads `_latin1` as a character set.
        Dialect::Mysql => {
            let word = name.to_ascii_lowercase();
            is_word(&word) && !word.starts_with('_') && !is_among(MYSQL_RESERVED, &word)
        }
        Dialect::Pgsql => is_word(name) && !is_among(PGSQL_RESERVED, name),
    };
    if is_plain {
        name.to_owned()
    } else {
        quote::identifier(dialect, name)
    }
}

/// `names` as a statement must write them, joined by `separator`.
#[must_use]
pub fn sql_names(dialect: Dialect, names: &[impl AsRef<str>], separator: &str) -> String {
    let names = names.iter().map(|name| sql_name(dialect, name.as_ref()));
    names.collect::<Vec<_>>().join(separator)
}

/// The dotted name with these `parts` as a statement must write it; `None` if it needs no quotes.
#[must_use]
pub fn quoted_if_needed(dialect: Dialect, parts: &[&str]) -> Option<String> {
    Some(sql_names(dialect, parts, ".")).filter(|written| *written != parts.join("."))
}

fn is_among(sorted: &[&str], word: &str) -> bool {
    sorted.binary_search(&word).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_dialect_quotes_its_own_words() {
        assert!(MYSQL_RESERVED.is_sorted() && PGSQL_RESERVED.is_sorted());
        let names = ["Name", "user", "Interval", "key", "_binary", "1e3"];
        assert_eq!(
            sql_names(Dialect::Mysql, &names, " "),
            "Name user `Interval` `key` `_binary` `1e3`"
        );
        assert_eq!(
            sql_names(Dialect::Pgsql, &names, " "),
            r#""Name" "user" "Interval" key _binary "1e3""#
        );
    }
}
