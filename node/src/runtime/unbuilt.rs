//! Tables of features that are not built. Their rows are stored and replicated, and LOAD says that they do nothing. Where an operator
//! would rely on them for protection, LOAD is refused.

use quorumsql_raft::command::{TableRows, Value};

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
pub(crate) fn check(table: &TableRows) -> Result<Option<String>, String> {
    let name = &table.table;
    let concerns = |(part, _): &(&str, &str)| name.contains(part) && !table.rows.is_empty();
    if let Some((_, missing)) = PROTECTING.into_iter().find(concerns) {
        return Err(format!("the rows of {name} would protect nothing in this version: {missing}. Delete them to load the rest"));
    }
    if let Some(user) = user_known_by_certificate(table) {
        return Err(format!(
            "{name} ({user}): attributes has spiffe_id, but client certificates are not checked in this version, so the password alone \
             would let anybody in. Give the user a password and remove spiffe_id"
        ));
    }
    Ok(HARMLESS.into_iter().find(concerns).map(|(_, missing)| format!("{name} is stored and has no effect in this version: {missing}")))
}

/// Such users commonly have an empty password.
fn user_known_by_certificate(table: &TableRows) -> Option<&str> {
    let column = |name: &str| table.columns.iter().position(|column| column == name).filter(|_| table.table.ends_with("sql_users"));
    let (username, attributes) = (column("username")?, column("attributes")?);
    let has_id = |json: &str| serde_json::from_str::<serde_json::Value>(json).is_ok_and(|keys| keys.get("spiffe_id").is_some());
    table.rows.iter().find_map(|row| match (&row[username], &row[attributes]) {
        (Value::Text(user), Value::Text(json)) if has_id(json) => Some(user.as_str()),
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_whose_certificate_would_not_be_checked_is_refused() {
        for table in ["mysql_users", "pgsql_users"] {
            let load = |attributes: &str| {
                let rows = vec![vec![Value::Text("ann".into()), Value::Text(attributes.into())]];
                check(&TableRows { table: table.into(), columns: vec!["username".into(), "attributes".into()], rows })
            };
            assert!(load(r#"{"spiffe_id": "spiffe://example.org/ann"}"#).unwrap_err().contains("(ann): attributes has spiffe_id"));
            assert_eq!(load(r#"{"hints": false}"#), Ok(None));
        }
    }
}
