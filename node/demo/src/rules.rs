//! Suggests query rules to try. Only for the embedded database, because rewriting or caching could
//! harm a real one.

/// These rules run before the demo's two standard rules, which still route `SELECT` afterwards.
const RULES: &str = "INSERT INTO mysql_query_rules \
    (rule_id, active, match_pattern, replace_pattern, cache_ttl) \
    VALUES (-2, 1, 'FROM purchases', 'FROM orders', NULL), \
    (-1, 1, '^SELECT CURRENT_TIMESTAMP', NULL, 60000); LOAD MYSQL QUERY RULES TO RUNTIME";

/// `mysql` and `admin` are commands that connect to one node.
pub(super) fn advice(mysql: &str, admin: &str) -> String {
    format!(
        "a rewritten statement (there is no table purchases), and a cached one (the time stands still):
  {admin} -e \"{RULES}\"
  {mysql} -e 'SELECT count(*) FROM purchases'
  {mysql} -e 'SELECT CURRENT_TIMESTAMP'; sleep 1; {mysql} -e 'SELECT CURRENT_TIMESTAMP'
  {admin} -e \"SELECT * FROM stats_mysql_global WHERE Variable_Name = 'Query_Cache_count_GET_OK'\"
"
    )
}
