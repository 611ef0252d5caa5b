//! SQL that an operator is advised to run on a database server. The node never runs it.

use quorumsql_wire::sql::quote::mysql_identifier;

/// Precedes all advice for MySQL and MariaDB.
///
/// On MariaDB and MySQL 5.7, a GRANT creates a missing account without a password unless `sql_mode`
/// has `NO_AUTO_CREATE_USER`. MySQL 8 rejects that name. `TRADITIONAL` is valid on all of them and
/// includes the mode where it exists, so the protection does not depend on knowing the product.
pub const MYSQL_PREAMBLE: &str = "SET SESSION sql_mode = 'TRADITIONAL';";

/// Grants `privileges`, such as `SELECT ON *.*`, in one line that fails if the account is missing.
pub fn mysql_grant(privileges: &str, user: &str, host: &str) -> String {
    let [user, host] = [user, host].map(mysql_identifier);
    format!("{MYSQL_PREAMBLE} GRANT {privileges} TO {user}@{host}")
}
