//! Refuses security settings that older members would ignore. The settings live in tables that
//! older builds also read. An older member would serve such a row without the protection, and would
//! treat a user without a stored password as needing none.

use quorumsql_store::command::TableRows;
use quorumsql_store::tables::{UserAttribute, needs_upgrade};

use crate::row::attributes_of;
use crate::row::each;

/// The feature level that the user `*` and `*_servers_ssl_params` need.
const LEVEL: u32 = 5;
/// The scope of curated tools, and its feature level. An older member that saw this scope would
/// refuse all MCP users.
const NAMED_SCOPE: (&str, u32) = ("query:named", 7);
/// A type of curated tools' parameters, and its feature level. An older member would drop the tool.
const ARRAY_TYPE: (&str, u32) = ("array", 8);

/// Refuses rows that need a higher feature level than the cluster's `level`.
pub(super) fn check(level: u32, tables: &[TableRows]) -> Result<(), String> {
    let needs = |what: &str, since: u32| {
        format!(
            "{what} needs feature level {since}, because older nodes would ignore it: \
             upgrade all nodes, then run `quorumsql ctl upgrade finalize`"
        )
    };
    for table in tables {
        if level < LEVEL && table.table.ends_with("_servers_ssl_params") && !table.rows.is_empty() {
            return Err(needs(&table.table, LEVEL));
        }
        let (scope, since) = NAMED_SCOPE;
        if level < since && table.table == "mcp_users" {
            each(table, |row| match row.text("scopes")?.contains(scope) {
                true => Err(row.error("scopes", &needs_upgrade(scope))),
                false => Ok(()),
            })?;
        }
        let (kind, since) = ARRAY_TYPE;
        if level < since && table.table == "mcp_tools" {
            each(table, |row| {
                let parameters: Vec<serde_json::Value> =
                    serde_json::from_slice(row.text("parameters")?.as_bytes()).unwrap_or_default();
                match parameters.iter().any(|parameter| parameter["type"] == kind) {
                    true => Err(row.error("parameters", &needs_upgrade("the type array"))),
                    false => Ok(()),
                }
            })?;
        }
        if matches!(table.table.as_str(), "mysql_users" | "pgsql_users") {
            each(table, |row| {
                if level < LEVEL && row.text("username")? == "*" {
                    return Err(row.error("username", &needs("'*'", LEVEL)));
                }
                let attributes = attributes_of(&row)?;
                for (key, value) in attributes.as_object().into_iter().flatten() {
                    let since = UserAttribute::named(key).map_or(0, |known| known.since);
                    if level < since && *value != false {
                        return Err(row.error("attributes", &needs(key, since)));
                    }
                }
                Ok(())
            })?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use quorumsql_store::command::Value;

    use super::*;

    #[test]
    fn no_reference_is_loaded_while_a_member_may_take_it_for_no_password() {
        let row = ["shop", r#"{"password_ref": "env:SHOP"}"#];
        let users = [TableRows {
            table: "mysql_users".into(),
            columns: vec!["username".into(), "attributes".into()],
            rows: vec![row.map(|text| Value::Text(text.into())).into()],
        }];
        assert!(check(6, &users).unwrap_err().contains("feature level 7"));
        assert_eq!(check(7, &users), Ok(()));
    }

    #[test]
    fn no_certificate_is_required_while_a_member_would_not_ask_for_it() {
        let users = |required: bool| {
            let row = format!(r#"username=ann;attributes={{"require_x509": {required}}}"#);
            [crate::rows::tests::table("mysql_users", &[&row])]
        };
        let refusal = check(9, &users(true)).unwrap_err();
        assert!(refusal.contains("feature level 10"), "{refusal}");
        assert_eq!(check(9, &users(false)), Ok(()));
        assert_eq!(check(10, &users(true)), Ok(()));
    }

    #[test]
    fn no_scope_is_loaded_that_a_member_may_not_know() {
        let row = ["ann", "query:meta query:named"];
        let users = [TableRows {
            table: "mcp_users".into(),
            columns: vec!["name".into(), "scopes".into()],
            rows: vec![row.map(|text| Value::Text(text.into())).into()],
        }];
        assert!(check(6, &users).unwrap_err().contains("upgrade finalize"));
        assert_eq!(check(7, &users), Ok(()));
    }
}
