//! Every kind of session state.

/// Whether the state is bound to one server connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Kept {
    /// The session keeps the connection to the end.
    Pinned,
    /// The state follows the client: both use the one connection in turns.
    Shared,
}
use Kept::{Pinned, Shared};

/// For each kind of state: whether the session is pinned, the statements that make the state, and a
/// query that shows the state.
pub(crate) const STATES: &[(Kept, &[&str], &str)] = &[
    // Tracked variables.
    (Shared, &["SET autocommit=0"], "SELECT @@autocommit"),
    (Shared, &["SET sql_mode=''"], "SELECT @@sql_mode"),
    (
        Shared,
        &["SET SESSION sql_mode='NO_ZERO_DATE'"],
        "SELECT @@sql_mode",
    ),
    (
        Shared,
        &["SET sql_mode='ANSI_QUOTES'"],
        r#"SELECT "a" FROM (SELECT 1 AS a) AS x"#,
    ),
    (
        Shared,
        &["SET sql_mode='NO_BACKSLASH_ESCAPES'"],
        r"SELECT 'a\'",
    ),
    (
        Shared,
        &["SET sql_mode=CONCAT(@@sql_mode, ',ANSI')"],
        "SELECT @@sql_mode",
    ),
    (
        Shared,
        &["SET sql_mode=(SELECT REPLACE(@@sql_mode, 'STRICT_TRANS_TABLES', ''))"],
        "SELECT @@sql_mode",
    ),
    (
        Shared,
        &["SET sql_mode='ANSI'", "SET sql_mode=DEFAULT"],
        "SELECT @@sql_mode",
    ),
    (Shared, &["SET sql_mode='nonsense'"], "SELECT @@sql_mode"),
    (Shared, &["SET time_zone='+03:00'"], "SELECT @@time_zone"),
    (
        Shared,
        &["SET time_zone='Nowhere/Nothing'"],
        "SELECT @@time_zone",
    ),
    (
        Shared,
        &["SET SESSION time_zone = \"-1:30\""],
        "SELECT @@time_zone",
    ),
    (
        Shared,
        &["SET foreign_key_checks=0, unique_checks=OFF"],
        "SELECT @@foreign_key_checks, @@unique_checks",
    ),
    (
        Shared,
        &["SET group_concat_max_len=4, max_sort_length=64"],
        "SELECT @@group_concat_max_len, @@max_sort_length",
    ),
    (
        Shared,
        &["SET group_concat_max_len=1"],
        "SELECT @@group_concat_max_len",
    ),
    (
        Shared,
        &["SET sql_select_limit=3"],
        "SELECT 1 UNION SELECT 2 UNION SELECT 3 UNION SELECT 4",
    ),
    (
        Shared,
        &["SET sql_select_limit=3", "SET sql_select_limit=DEFAULT"],
        "SELECT @@sql_select_limit",
    ),
    (
        Shared,
        &["SET max_join_size=5"],
        "SELECT @@max_join_size, @@sql_big_selects",
    ),
    (
        Shared,
        &["SET long_query_time=0.5"],
        "SELECT @@long_query_time",
    ),
    (
        Shared,
        &["SET lc_time_names='de_DE'"],
        "SELECT MONTHNAME('2020-03-01')",
    ),
    (Shared, &["SET lc_messages='de_DE'"], "SELECT @@lc_messages"),
    (
        Shared,
        &["SET auto_increment_increment=7, auto_increment_offset=2"],
        "SELECT @@auto_increment_increment, @@auto_increment_offset",
    ),
    (
        Shared,
        &["SET default_storage_engine=MyISAM"],
        "SELECT @@default_storage_engine",
    ),
    (
        Shared,
        &["SET innodb_lock_wait_timeout=3, lock_wait_timeout=4"],
        "SELECT @@innodb_lock_wait_timeout, @@lock_wait_timeout",
    ),
    (
        Shared,
        &["SET optimizer_search_depth=3, optimizer_prune_level=0"],
        "SELECT @@optimizer_search_depth, @@optimizer_prune_level",
    ),
    (
        Shared,
        &["SET optimizer_switch='index_merge=off'"],
        "SELECT @@optimizer_switch LIKE '%index_merge=off%'",
    ),
    (
        Shared,
        &[
            "SET optimizer_switch='index_merge=off'",
            "SET optimizer_switch='derived_merge=off'",
        ],
        "SELECT @@optimizer_switch",
    ),
    (
        Shared,
        &["SET max_execution_time=1000"],
        "SELECT @@max_execution_time",
    ),
    (
        Shared,
        &["SET max_statement_time=10"],
        "SELECT @@max_statement_time",
    ),
    (
        Shared,
        &["SET sql_safe_updates=1, sql_quote_show_create=0"],
        "SELECT @@sql_safe_updates, @@sql_quote_show_create",
    ),
    (
        Shared,
        &["SET sort_buffer_size=65536, join_buffer_size=65536"],
        "SELECT @@sort_buffer_size, @@join_buffer_size",
    ),
    (
        Shared,
        &["SET tmp_table_size=2000000, max_heap_table_size=2000000"],
        "SELECT @@tmp_table_size, @@max_heap_table_size",
    ),
    (Shared, &["SET timestamp=1000000000"], "SELECT YEAR(NOW())"),
    (
        Shared,
        &["SET timestamp=1000000000", "SET timestamp=DEFAULT"],
        "SELECT NOW() > '2020-01-01'",
    ),
    (
        Shared,
        &["SET SESSION information_schema_stats_expiry=0"],
        "SELECT @@information_schema_stats_expiry",
    ),
    (
        Shared,
        &[
            "SET session_track_gtids=OWN_GTID",
            "INSERT INTO children VALUES (7)",
        ],
        "SELECT @@session_track_gtids",
    ),
    (Shared, &["SET unheard_of=1"], "SELECT 1"),
    (
        Shared,
        &["SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED"],
        "SHOW VARIABLES LIKE 't%_isolation'",
    ),
    (
        Shared,
        &["SET SESSION TRANSACTION ISOLATION LEVEL SERIALIZABLE, READ ONLY"],
        "SHOW VARIABLES LIKE 't%_read_only'",
    ),
    (
        Shared,
        &["SET SESSION TRANSACTION READ ONLY"],
        "SHOW VARIABLES LIKE 't%_read_only'",
    ),
    (
        Shared,
        &["SET tx_isolation='READ-UNCOMMITTED'"],
        "SHOW VARIABLES LIKE 't%_isolation'",
    ),
    (
        Shared,
        &["SET transaction_isolation='READ-UNCOMMITTED'"],
        "SHOW VARIABLES LIKE 't%_isolation'",
    ),
    (
        Shared,
        &["SET net_write_timeout=600, net_read_timeout=7"],
        "SELECT @@net_write_timeout, @@net_read_timeout",
    ),
    (
        Shared,
        &[
            "SET wait_timeout=LEAST(@@wait_timeout, 600)",
            "SET wait_timeout=@@wait_timeout + 1",
        ],
        "SELECT @@wait_timeout",
    ),
    (
        Shared,
        &[
            "SET sql_select_limit=0",
            "SET div_precision_increment=1+1",
            "SET sql_select_limit=DEFAULT",
        ],
        "SELECT 1/3",
    ),
    (
        Shared,
        &["SET sql_safe_updates=1, sql_select_limit=1000, max_join_size=1000000"],
        "SELECT @@max_join_size, @@sql_big_selects",
    ),
    (
        Shared,
        &["SET max_join_size=500+1, sql_big_selects=1"],
        "SELECT @@max_join_size, @@sql_big_selects",
    ),
    (
        Shared,
        &["SET sql_big_selects=1", "SET max_join_size=500"],
        "SELECT @@max_join_size, @@sql_big_selects",
    ),
    (
        Shared,
        &[
            "SET collation_server=latin1_bin",
            "SET character_set_server=ascii",
        ],
        "SELECT @@collation_server",
    ),
    (
        Shared,
        &["SET storage_engine=MyISAM"],
        "SELECT @@default_storage_engine",
    ),
    (
        Shared,
        &["SET sql_mode='ANSI'; SET time_zone='+02:00'"],
        "SELECT @@sql_mode, @@time_zone",
    ),
    (
        Pinned,
        &["SET time_zone='+02:00'; SET sql_mode='nonsense'"],
        "SELECT @@time_zone",
    ),
    // Schema and character sets.
    (Shared, &["SET NAMES latin1", "SET NAMES DEFAULT"], CHARSETS),
    (
        Shared,
        &[
            "SET collation_connection=latin1_bin",
            "SET character_set_connection=ascii",
        ],
        CHARSETS,
    ),
    (Shared, &["USE other"], "SELECT DATABASE()"),
    (
        Shared,
        &["USE /* a comment */ `other`"],
        "SELECT DATABASE()",
    ),
    (Shared, &["SET NAMES latin1"], CHARSETS),
    (
        Shared,
        &["SET NAMES 'utf8mb4' COLLATE 'utf8mb4_bin'"],
        CHARSETS,
    ),
    (
        Shared,
        &["SET NAMES utf8 COLLATE utf8_unicode_ci"],
        CHARSETS,
    ),
    (
        Shared,
        &["SET NAMES latin1, character_set_results=NULL"],
        CHARSETS,
    ),
    (
        Shared,
        &["SET NAMES utf8mb4", "SET character_set_results=latin1"],
        CHARSETS,
    ),
    (Shared, &["SET character_set_client=latin1"], CHARSETS),
    (Shared, &["SET character_set_connection=latin1"], CHARSETS),
    (Shared, &["SET collation_connection='latin1_bin'"], CHARSETS),
    (
        Shared,
        &["SET collation_connection='latin1_bin'", "SET NAMES utf8mb4"],
        CHARSETS,
    ),
    (Shared, &["SET CHARACTER SET latin1"], CHARSETS),
    (
        Shared,
        &["USE other", "SET CHARSET utf8mb4", "USE demo"],
        CHARSETS,
    ),
    (Shared, &["SET NAMES nosuch"], CHARSETS),
    (Shared, &["SET NAMES latin1 COLLATE utf8mb4_bin"], CHARSETS),
    (Shared, &["SET NAMES utf16"], CHARSETS),
    (Shared, &["SET character_set_client=ucs2"], CHARSETS),
    // State that servers keep for the next statement, or about the last statement.
    (
        Shared,
        &["INSERT INTO ids VALUES (NULL)"],
        "SELECT LAST_INSERT_ID() > 0, @@identity = LAST_INSERT_ID()",
    ),
    (
        Shared,
        &["INSERT INTO ids SELECT MAX(id) + 1000 FROM ids"],
        "SELECT LAST_INSERT_ID()",
    ),
    (
        Shared,
        &[
            "INSERT INTO ids VALUES (NULL)",
            "INSERT INTO children SELECT LAST_INSERT_ID()",
        ],
        "SELECT COUNT(*) > 0 FROM children WHERE id = LAST_INSERT_ID()",
    ),
    (
        Shared,
        &["UPDATE ids SET id = LAST_INSERT_ID(id + 100000) ORDER BY id DESC LIMIT 1"],
        "SELECT LAST_INSERT_ID() > 100000",
    ),
    (
        Pinned,
        &["SELECT LAST_INSERT_ID(55)"],
        "SELECT LAST_INSERT_ID()",
    ),
    (Pinned, &["SET insert_id=90000"], "SELECT @@insert_id"),
    (
        Pinned,
        &["SET last_insert_id=31"],
        "SELECT LAST_INSERT_ID()",
    ),
    (
        Pinned,
        &["SET rand_seed1=1, rand_seed2=2"],
        "SELECT RAND() < 0.0000001",
    ),
    (Pinned, &["SELECT CAST('x' AS SIGNED)"], "SHOW WARNINGS"),
    (
        Pinned,
        &["SELECT CAST('x' AS SIGNED)"],
        "SHOW COUNT(*) WARNINGS",
    ),
    (
        Pinned,
        &["SELECT CAST('x' AS SIGNED)"],
        "SELECT @@warning_count",
    ),
    (Shared, &["SELECT nonsense"], "SHOW WARNINGS"),
    (Shared, &["SELECT nonsense"], "SHOW ERRORS"),
    (
        Shared,
        &["SELECT nonsense"],
        "SELECT @@warning_count, @@error_count",
    ),
    (Shared, &["SELECT nonsense"], "SHOW ERRORS LIMIT 0"),
    (
        Pinned,
        &["SELECT CAST('x' AS SIGNED)"],
        "SHOW WARNINGS LIMIT 1",
    ),
    (
        Pinned,
        &[
            "SELECT CAST('x' AS SIGNED)",
            "GET DIAGNOSTICS CONDITION 1 @text = MESSAGE_TEXT",
        ],
        "SELECT @text",
    ),
    (
        Shared,
        &["SELECT nonsense", "SELECT COUNT(*) > -1 FROM ids"],
        "SELECT @@warning_count + 0",
    ),
    (
        Shared,
        &["SET STATEMENT max_statement_time = 5 FOR SELECT 4"],
        "SELECT @@max_statement_time",
    ),
    (
        Shared,
        &["SET STATEMENT sql_mode = 'NO_BACKSLASH_ESCAPES' FOR SELECT 4"],
        r"SELECT 'a\''",
    ),
    (
        Shared,
        &["SELECT /*+ SET_VAR(sql_mode = 'ANSI') */ 1"],
        "SELECT @@sql_mode",
    ),
    (
        Pinned,
        &["SELECT /*+ SET_VAR(sort_buffer_size = 262144) */ sets_variable()"],
        "SELECT @inside",
    ),
    (
        Shared,
        &["SET PASSWORD FOR other@localhost = 'p'"],
        "SELECT 1",
    ),
    (
        Shared,
        &[
            "SHOW GRANTS FOR demo@'%'",
            "CREATE OR REPLACE DEFINER=demo@'%' VIEW defined AS SELECT 1",
        ],
        "SELECT 1",
    ),
    // State that the node does not track.
    (
        Pinned,
        &["SET STATEMENT max_statement_time = 5 FOR SELECT sets_variable()"],
        "SELECT @inside",
    ),
    (Shared, &["SET @a=5"], "SELECT @a"),
    (Shared, &["SET @a=2+3"], "SELECT @a"),
    (Shared, &["SELECT @b := 6"], "SELECT @b"),
    (Shared, &["SELECT 7 INTO @c"], "SELECT @c"),
    (
        Shared,
        &["SET SESSION min_examined_row_limit=5"],
        "SELECT @@min_examined_row_limit",
    ),
    (
        Pinned,
        &["SET profiling=1", "SELECT 1"],
        "SELECT @@profiling",
    ),
    (
        Pinned,
        &[
            "CREATE TEMPORARY TABLE tmp (a INT)",
            "INSERT INTO tmp VALUES (1)",
        ],
        "SELECT * FROM tmp",
    ),
    (
        Pinned,
        &["SELECT GET_LOCK('mine', 0)"],
        "SELECT IS_USED_LOCK('mine') = CONNECTION_ID()",
    ),
    (
        Shared,
        &["SELECT GET_LOCK('mine', 0)", "DO RELEASE_ALL_LOCKS()"],
        "SELECT IS_USED_LOCK('mine')",
    ),
    (Pinned, &["LOCK TABLES ids READ"], "SELECT * FROM children"),
    (
        Pinned,
        &["LOCK TABLES ids READ", "UNLOCK INSTANCE"],
        "SELECT * FROM children",
    ),
    (
        Shared,
        &["LOCK TABLES ids READ", "UNLOCK TABLES"],
        "SELECT COUNT(*) >= 0 FROM children",
    ),
    (Pinned, &["PREPARE p FROM 'SELECT 11'"], "EXECUTE p"),
    (
        Shared,
        &["PREPARE p FROM 'SELECT 11'", "DEALLOCATE PREPARE p"],
        "EXECUTE p",
    ),
    (
        Pinned,
        &["HANDLER ids OPEN AS h"],
        "HANDLER h READ FIRST LIMIT 0",
    ),
    (Pinned, &["SET ROLE NONE"], "SELECT CURRENT_ROLE()"),
    (
        Pinned,
        &["BEGIN", "INSERT INTO children VALUES (1234567)"],
        "SELECT COUNT(*) FROM children WHERE id = 1234567",
    ),
    (
        Pinned,
        &["SET autocommit=0", "INSERT INTO children VALUES (1234568)"],
        "SELECT COUNT(*) FROM children WHERE id = 1234568",
    ),
    (Pinned, &["BEGIN", "SAVEPOINT s"], "ROLLBACK TO s"),
    (
        Shared,
        &["BEGIN", "SAVEPOINT s", "ROLLBACK"],
        "ROLLBACK TO s",
    ),
    (Pinned, &["XA START 'x'"], "XA END 'x'"),
    (
        Pinned,
        &["SET TRANSACTION ISOLATION LEVEL SERIALIZABLE"],
        ISOLATION_NOW,
    ),
    (
        Shared,
        &["SET TRANSACTION READ ONLY", "START TRANSACTION", "COMMIT"],
        "INSERT INTO children VALUES (1)",
    ),
    (
        Pinned,
        &["SET TRANSACTION READ ONLY", "START TRANSACTION"],
        "INSERT INTO children VALUES (1)",
    ),
    (Pinned, &["CALL modes()"], "SELECT @@sql_mode"),
    (
        Shared,
        &["CALL changes()"],
        "SELECT @@lock_wait_timeout, @inside",
    ),
];

const CHARSETS: &str = "SELECT @@character_set_client, @@character_set_connection, @@character_set_results, @@collation_connection, \
     CHARSET('x'), COLLATION('x')";
/// The level of the next transaction does not show in a variable.
const ISOLATION_NOW: &str = "SELECT 1";
