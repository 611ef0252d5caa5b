//! Tries the libraries and locales that PostgreSQL takes from its host. The catalog replicates, but
//! these files do not, so a standby looks sound until a statement needs one. Any role may run the
//! trials.

use std::collections::BTreeMap;

use quorumsql_errors::{ServerErrorKind, SqlstateClass};
use quorumsql_replication::{Connection, ExecutorError};
use quorumsql_servers::pool::{ConnectError, ServerError};

/// The needs of the session's database, each with its trial. `fmgr_c_validator` loads a function's
/// library and looks up its symbol (`pg_proc.c`), for a role that may execute the function. Setting
/// `lc_time` loads a locale (`check_locale` in `pg_locale.c`).
const OF_DATABASE: &str = "SELECT concat('the library ', probin, ' of the extension ' || min(extname)) AS name, \
    'SELECT count(fmgr_c_validator(f)::text) FROM unnest(' \
    || quote_literal(array_agg(p.oid) FILTER (WHERE has_function_privilege(p.oid, 'EXECUTE'))) \
    || '::oid[]) AS f' AS trial \
    FROM pg_proc AS p LEFT JOIN pg_depend AS d ON (classid, objid, deptype) = (p.tableoid, p.oid, 'e') \
    LEFT JOIN pg_extension AS e ON e.oid = refobjid WHERE p.oid >= 16384 AND probin IS NOT NULL GROUP BY probin \
    UNION SELECT 'the locale ' || locale, format('SELECT set_config(''lc_time'', %L, true)', locale) \
    FROM pg_collation, unnest(ARRAY[collcollate, collctype]) AS locale \
    WHERE collprovider = 'c' AND locale NOT IN ('C', 'POSIX') \
    AND oid IN (SELECT refobjid FROM pg_depend WHERE refclassid = 'pg_collation'::regclass) LIMIT 200";

/// The locales of all databases. A server admits nobody to a database whose locale it lacks.
const OF_SERVER: &str = "SELECT format('the locale %s of the database %s', locale, min(datname)) AS name, \
    format('SELECT set_config(''lc_time'', %L, true)', locale) AS trial \
    FROM pg_database, unnest(ARRAY[datcollate, datctype]) AS locale \
    WHERE datallowconn AND datconnlimit <> -2 AND locale NOT IN ('C', 'POSIX') GROUP BY locale LIMIT 200";

/// The trial of each need, by a phrase such as "the locale de_DE".
#[derive(Clone, Default)]
pub struct Needs(pub BTreeMap<String, Trial>);

/// The outcome of trying one need.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Trial {
    /// The host has what is needed.
    Passed,
    /// The session's role may execute no function of the library.
    NotAllowed,
    /// The server's error.
    Failed(String),
}

impl Needs {
    /// The remedy for any need.
    pub const REMEDY: &str = "install the primary's packages and locales on its host; \
        a library may also need shared_preload_libraries, and a locale a restart";

    /// Tries the needs of the session's database.
    pub async fn of_database(connection: &mut Connection) -> Result<Self, ExecutorError> {
        Self::try_all(connection, OF_DATABASE).await
    }

    /// Needs a new session, because libc remembers which locales a process has looked for.
    pub async fn of_server(connection: &mut Connection) -> Result<Self, ExecutorError> {
        Self::try_all(connection, OF_SERVER).await
    }

    async fn try_all(connection: &mut Connection, list: &str) -> Result<Self, ExecutorError> {
        let mut trials = BTreeMap::new();
        for need in connection.rows(list).await? {
            let trial = match need.get("trial") {
                None => Trial::NotAllowed,
                Some(sql) => match connection.try_rows(sql).await {
                    Ok(_) => Trial::Passed,
                    Err(ConnectError::Server { error, .. }) if !is_interruption(&error) => {
                        Trial::Failed(error.to_string())
                    }
                    Err(error) => return Err(error.into()),
                },
            };
            trials.insert(need.text("name").into(), trial);
        }
        Ok(Self(trials))
    }

    /// A clause about this server for each need that fails here, unless it fails on the `primary`
    /// too: a change of the primary then makes nothing worse.
    pub fn unmet(&self, primary: Option<&Self>) -> Vec<String> {
        let clause = |(need, trial): (&String, &Trial)| {
            let on_primary = primary.and_then(|primary| primary.0.get(need));
            match (trial, on_primary) {
                (_, Some(Trial::Failed(_))) | (Trial::Passed | Trial::NotAllowed, _) => None,
                (Trial::Failed(error), _) => Some(format!("it cannot load {need} ({error})")),
            }
        };
        self.0.iter().filter_map(clause).collect()
    }
}

/// Whether an error tells of a recovery conflict, a lock, a timeout or a shutdown, and so nothing
/// about the need.
fn is_interruption(error: &ServerError) -> bool {
    matches!(
        error.sqlstate_class(),
        SqlstateClass::Rollback | SqlstateClass::Intervention
    ) || error.kind() == ServerErrorKind::LockNotAvailable
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_need_counts_unless_the_primary_lacks_it_too() {
        let needs = |trial| Needs([("the locale xx".into(), trial)].into());
        let lacking = needs(Trial::Failed("invalid value".into()));
        let expected = ["it cannot load the locale xx (invalid value)"];
        assert_eq!(lacking.unmet(Some(&needs(Trial::Passed))), expected);
        assert_eq!(lacking.unmet(None), expected);
        assert!(lacking.unmet(Some(&lacking)).is_empty());
        assert!(needs(Trial::NotAllowed).unmet(None).is_empty());
    }
}
