//! Tables of features that are not built. Their rows are stored and replicated, and LOAD says that they do nothing. Where an operator
//! would rely on them for protection, LOAD is refused.

use quorumsql_raft::command::TableRows;

/// A part of the table's name, and what is missing.
const HARMLESS: [(&str, &str); 4] = [
    ("_aws_aurora_", "Aurora instances are not discovered; use mysql_replication_hostgroups with check_type innodb_read_only"),
    ("_ldap_mapping", "there are no LDAP logins"),
    ("restapi_routes", "REST routes are not served"),
    ("coredump_filters", "no core files are written"),
];
const PROTECTING: [(&str, &str); 2] = [
    ("_firewall_", "there is no firewall; query rules with error_msg can block statements"),
    ("_servers_ssl_params", "TLS is set for all servers together, by mysql-ssl_p2s_* and pgsql-ssl_p2s_*"),
];

/// The warning or the refusal for a LOAD of these rows.
pub(super) fn check(table: &TableRows) -> Result<Option<String>, String> {
    let name = &table.table;
    let concerns = |(part, _): &(&str, &str)| name.contains(part) && !table.rows.is_empty();
    if let Some((_, missing)) = PROTECTING.into_iter().find(concerns) {
        return Err(format!("the rows of {name} would protect nothing in this version: {missing}. Delete them to load the rest"));
    }
    Ok(HARMLESS.into_iter().find(concerns).map(|(_, missing)| format!("{name} is stored and has no effect in this version: {missing}")))
}
