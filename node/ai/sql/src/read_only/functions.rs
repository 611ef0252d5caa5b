//! Functions that wait, lock, signal, touch files or run SQL from a string. A read-only
//! transaction stops few of them, and most need no privilege.

use quorumsql_ai_tool::glob;
use quorumsql_proto::ai::Target;
use quorumsql_wire::sql::Dialect;

use super::tokens::Tokens;
use crate::dialect::any_glob;

#[rustfmt::skip]
const MYSQL: &[&str] = &[
    "sleep", "benchmark", "get_lock", "release_lock", "release_all_locks", "is_free_lock",
    "is_used_lock", "service_get_*_locks", "service_release_locks", "version_tokens_*",
    "load_file", "master_pos_wait", "source_pos_wait", "master_gtid_wait",
    "wait_for_executed_gtid_set", "wait_until_sql_thread_after_gtids", "wsrep_sync_wait_upto_gtid",
    "nextval", "setval", "sys_exec", "sys_eval", "lib_mysqludf*", "spider_*direct_sql",
    "group_replication_*", "asynchronous_connection_failover_*", "keyring_*", "audit_log_*",
    "*_firewall_*", "myvector_ann_set", "myvector_search_open_udf",
];

#[rustfmt::skip]
const PGSQL: &[&str] = &[
    "pg_sleep*", "pg_terminate_backend", "pg_cancel_backend", "pg_reload_conf",
    "pg_rotate_logfile*", "pg_log_*", "pg_promote", "pg_switch_wal", "pg_create_restore_point",
    "pg_wal_replay_*", "pg_backup_*", "pg_start_backup", "pg_stop_backup", "pg_read_file*",
    "pg_read_binary_file", "pg_ls_*", "pg_stat_file", "pg_file_*", "pg_logdir_ls",
    // The pattern `lo_*` would also refuse column names.
    "lo_close", "lo_creat", "lo_create", "lo_export", "lo_from_bytea", "lo_get", "lo_import",
    "lo_lseek*", "lo_open", "lo_put", "lo_tell*", "lo_truncate*", "lo_unlink", "loread", "lowrite",
    "dblink*", "postgres_fdw_*", "set_config", "nextval", "setval", "pg_advisory_*",
    "pg_try_advisory_*", "pg_notify", "pg_logical_*", "pg_create_*_slot", "pg_copy_*_slot",
    "pg_drop_*_slot", "pg_replication_origin_*", "pg_replication_slot_advance",
    "pg_export_snapshot", "pg_stat_reset*", "pg_stat_statements_reset", "txid_current",
    "pg_current_xact_id", "query_to_xml*", "table_to_xml*", "cursor_to_xml*", "database_to_xml*",
    "schema_to_xml*", "crosstab", "crosstab2", "crosstab3", "crosstab4", "connectby", "ts_stat",
    "ts_rewrite", "xpath_table", "plpgsql_check*",
];

/// The name of the function that the token at `at` calls, if `target` refuses it.
pub(super) fn refused(target: &Target, tokens: &Tokens<'_>, at: usize) -> Option<String> {
    let has_arguments = tokens.is_symbol(at + 1, b'(');
    let (list, is_call) = match tokens.dialect {
        Dialect::Mysql => (MYSQL, has_arguments),
        // To PostgreSQL, `(1).pg_sleep` is `pg_sleep(1)`.
        Dialect::Pgsql => (PGSQL, has_arguments || tokens.follows_symbol(at, b'.')),
    };
    let name = tokens.name(at).filter(|_| is_call)?.to_ascii_lowercase();
    let sets_insert_id = name == "last_insert_id" && !tokens.is_symbol(at + 2, b')');
    let is_listed = sets_insert_id || list.iter().any(|pattern| glob(pattern, &name));
    let is_refused = any_glob(&target.deny_functions, &name)
        || is_listed && !any_glob(&target.allow_functions, &name);
    is_refused.then_some(name)
}
