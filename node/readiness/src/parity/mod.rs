//! The checks for every change of the primary: would the database behave on the next primary as it
//! does on the present one? The verifier runs them for failovers and switchovers, and
//! `quorumsql_cutover` for a cutover. Each check looks at an effect, not at a name.
//!
//! | Check | Finds |
//! |---|---|
//! | `settings` | Defaults with which a statement has another result, on both protocols |
//! | `needs` | Libraries and locales that a PostgreSQL database uses and a host lacks |
//! | [`unlogged_tables`] | PostgreSQL tables that no replication carries |

mod needs;
mod settings;

pub use self::needs::{Needs, Trial};
pub use self::settings::{Difference, Scope, Settings};
use quorumsql_replication::{Connection, ExecutorError};

const UNLOGGED: &str = "SELECT oid::regclass AS name FROM pg_class \
    WHERE oid >= 16384 AND relkind = 'r' AND relpersistence = 'u' ORDER BY oid LIMIT 1000";

/// The first unlogged tables of the session's database, quoted and with their schemas.
pub async fn unlogged_tables(connection: &mut Connection) -> Result<Vec<String>, ExecutorError> {
    let rows = connection.rows(UNLOGGED).await?;
    Ok(rows.iter().map(|row| row.text("name").into()).collect())
}
