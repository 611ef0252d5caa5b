//! Finds privileges of a target's account that go beyond reading.

use quorumsql_ai_tool::ToolError;
use quorumsql_wire::sql::Dialect;

use crate::connection::{Connection, Family};
use crate::read_only::Tokens;

/// MySQL's and MariaDB's privileges that change nothing.
#[rustfmt::skip]
const READING_PRIVILEGES: [&str; 13] = [
    "USAGE", "SELECT", "SHOW VIEW", "REFERENCES", "SHOW DATABASES", "SHOW_ROUTINE",
    "SHOW CREATE ROUTINE", "REPLICATION SLAVE", "REPLICATION REPLICA", "REPLICATION CLIENT",
    "BINLOG MONITOR", "SLAVE MONITOR", "REPLICA MONITOR",
];

/// Finds the first attribute, role or privilege with which the session's user can write or signal.
/// Privileges do not count in a schema that the user cannot use, or on a view that is not
/// updatable: `event` is the statement's bit in `pg_relation_is_updatable`.
const PGSQL: &str = "
SELECT 1, CASE WHEN rolsuper THEN 'SUPERUSER' WHEN rolcreatedb THEN 'CREATEDB' ELSE 'CREATEROLE' END
FROM pg_roles WHERE rolname = current_user AND (rolsuper OR rolcreatedb OR rolcreaterole)
UNION ALL
SELECT 2, 'membership in ' || rolname FROM pg_roles
WHERE pg_has_role(oid, 'MEMBER') AND (rolsuper OR rolname IN ('pg_write_all_data',
  'pg_execute_server_program', 'pg_read_server_files', 'pg_write_server_files', 'pg_signal_backend'))
UNION ALL
(SELECT 3, p || ' on ' || c.oid::regclass::text
 FROM pg_class c, (VALUES ('INSERT', 8), ('UPDATE', 4), ('DELETE', 16), ('TRUNCATE', 0)) w(p, event)
 WHERE c.relkind IN ('r', 'p', 'v', 'f') AND c.relpersistence <> 't'
   AND c.relnamespace <> 'pg_catalog'::regnamespace AND has_schema_privilege(c.relnamespace, 'USAGE')
   AND CASE
     WHEN NOT CASE WHEN p IN ('INSERT', 'UPDATE') THEN has_any_column_privilege(c.oid, p)
       ELSE has_table_privilege(c.oid, p) END THEN false
     WHEN c.relkind = 'v' THEN pg_relation_is_updatable(c.oid, true) & event <> 0
     ELSE true END
 LIMIT 1)
ORDER BY 1 LIMIT 1";

const SQLITE: &str = "SELECT 1, 'ALL PRIVILEGES' FROM pragma_query_only WHERE query_only = 0";

/// Returns a privilege with which the account of `connection` can write, if it has any.
pub(super) async fn writing_privilege(
    connection: &mut Connection,
) -> Result<Option<String>, ToolError> {
    let sql = match connection.family() {
        Family::Pgsql => PGSQL,
        Family::Sqlite => SQLITE,
        Family::Mysql | Family::Mariadb => {
            // SHOW GRANTS includes the privileges of the roles that are active at login.
            let grants = connection.texts("SHOW GRANTS", &[]).await?;
            return Ok(grants.iter().find_map(|row| beyond_reading(&row.text(0))));
        }
    };
    let rows = connection.texts(sql, &[]).await?;
    Ok(rows.first().map(|row| row.text(1)))
}

/// The first privilege in a line of SHOW GRANTS that goes beyond reading, with its object. The text
/// after TO is never returned, because MariaDB shows the password's hash there.
fn beyond_reading(line: &str) -> Option<String> {
    let tokens = Tokens::new(Dialect::Mysql, line);
    let find = |from: usize, word| (from..tokens.count()).find(|at| tokens.is(*at, word));
    // A line without ON grants a role, or sets the default one.
    let on = find(0, "ON").filter(|_| tokens.is(0, "GRANT"))?;
    let to = find(on, "TO")?;
    let object = line[tokens.offset(on + 1)..tokens.offset(to)].trim_end();
    // A new MariaDB installation grants every account the scratch databases `test` and `test_*`.
    if tokens.is(to + 1, "PUBLIC") && ["`test`.*", "`test\\_%`.*"].contains(&object) {
        return None;
    }
    let mut privileges = vec![Vec::new()];
    let mut in_columns = false;
    for at in 1..on {
        match tokens.text(at) {
            "(" | ")" => in_columns = !in_columns,
            _ if in_columns => {}
            "," => privileges.push(Vec::new()),
            word => privileges.last_mut()?.push(word),
        }
    }
    if (to..tokens.count()).any(|at| tokens.is_phrase(at, &["GRANT", "OPTION"])) {
        privileges.push(vec!["GRANT OPTION"]);
    }
    let mut names = privileges.iter().map(|words| words.join(" "));
    let name = names.find(|name| !READING_PRIVILEGES.contains(&name.as_str()))?;
    Some(format!("{name} on {object}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[rustfmt::skip]
    fn only_privileges_for_reading_pass() {
        for (line, found) in [
            ("GRANT USAGE ON *.* TO `a`@`%` IDENTIFIED BY PASSWORD '*AB'", None),
            ("GRANT SELECT (`a`, `insert`), SHOW VIEW ON `on`.`to` TO `a`@`%`", None),
            ("GRANT REPLICATION SLAVE, BINLOG MONITOR ON *.* TO `a`@`%`", None),
            ("GRANT `readers` TO `a`@`%`", None),
            ("REVOKE INSERT ON `hr`.* FROM `a`@`%`", None),
            ("GRANT SELECT, INSERT ON `test\\_%`.* TO PUBLIC", None),
            ("GRANT SELECT, INSERT ON `shop`.* TO PUBLIC", Some("INSERT on `shop`.*")),
            ("GRANT SELECT, UPDATE (`a`) ON `s`.`t` TO `a`@`%`", Some("UPDATE on `s`.`t`")),
            ("GRANT FILE ON *.* TO `a`@`%` IDENTIFIED BY PASSWORD '*AB'", Some("FILE on *.*")),
            ("GRANT SELECT ON *.* TO `a`@`%` WITH GRANT OPTION", Some("GRANT OPTION on *.*")),
        ] {
            assert_eq!(beyond_reading(line).as_deref(), found, "{line}");
        }
    }
}
