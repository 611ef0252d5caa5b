//! The queries of MySQL's catalog.
//!
//! Each query of objects compares one column with one schema's name. Only then does MariaDB leave the
//! other schemas' files closed (`get_lookup_field_values` in sql_show.cc).

use std::collections::BTreeSet;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash};

use quorumsql_wire::sql::may_be_garbled;
use quorumsql_wire::sql::quote::{mysql_identifier, mysql_string};

use super::grants::Grants;
use crate::sharing::accounts::{AccountKind, Accounts, Failure, Owner, Rows};

const NAME: &str = "SELECT CURRENT_USER()";
const SCHEMAS: &str = "SELECT SCHEMA_NAME FROM information_schema.SCHEMATA \
    WHERE SCHEMA_NAME NOT IN ('information_schema', 'mysql', 'performance_schema', 'sys')";
/// From MySQL 9.7, this variable lets a cascading foreign key fire triggers. No other server does.
const CASCADES: &str =
    "SHOW GLOBAL VARIABLES WHERE Variable_name = 'enable_cascade_triggers' AND Value = 'ON'";
const APPLIED: &str = "SELECT DISTINCT CAST(TABLE_SCHEMA AS BINARY), PRIVILEGES FROM information_schema.COLUMNS \
    WHERE ORDINAL_POSITION = 1 AND TABLE_SCHEMA";

// Each row has: kind, schema, name, definition, `sql_mode`, and the table or view through which
// statements reach the object.
pub(super) const TRIGGERS: &str = "SELECT 'trigger', TRIGGER_SCHEMA, TRIGGER_NAME, ACTION_STATEMENT, SQL_MODE, EVENT_OBJECT_TABLE \
    FROM information_schema.TRIGGERS WHERE EVENT_OBJECT_SCHEMA";
/// MySQL allows no session state in a default, and skips the comment.
pub(super) const DEFAULTS: &str = "SELECT 'default of', TABLE_SCHEMA, CONCAT(TABLE_NAME, '.', COLUMN_NAME), COLUMN_DEFAULT, '', TABLE_NAME \
    FROM information_schema.COLUMNS WHERE (0 /*M! OR 1 */) \
    AND COLUMN_DEFAULT REGEXP '@|(nextval|lastval|setval|connection_id|last_insert_id)[(]' AND TABLE_SCHEMA";
const VIEWS: &str = "SELECT 'view', TABLE_SCHEMA, TABLE_NAME, VIEW_DEFINITION, '', TABLE_NAME \
    FROM information_schema.VIEWS WHERE TABLE_SCHEMA";
const ROUTINES: &str = "SELECT LOWER(ROUTINE_TYPE), ROUTINE_SCHEMA, ROUTINE_NAME, IF(ROUTINE_BODY = 'SQL', ROUTINE_DEFINITION, NULL), SQL_MODE, '' \
    FROM information_schema.ROUTINES WHERE ROUTINE_SCHEMA";
const PARAMETERS: &str = "SELECT CONCAT('parameter of ', LOWER(ROUTINE_TYPE)), SPECIFIC_SCHEMA, SPECIFIC_NAME, PARAMETER_NAME, '', '' \
    FROM information_schema.PARAMETERS WHERE SPECIFIC_SCHEMA";

/// Precedes the kind in a row whose definition may have lost escapes.
pub(super) const GARBLED: &str = "garbled ";

/// The privileges of one account, and the schemas that it sees.
#[derive(PartialEq, Eq)]
pub(super) struct Account {
    pub(super) who: AccountKind,
    /// The name with which the node has logged in.
    pub(super) user: String,
    /// The account whose privileges the server applies, as `user@host`.
    pub(super) name: String,
    grants: Vec<String>,
    has_partial_revokes: bool,
    /// Cascading keys can fire triggers.
    pub(super) has_cascades: bool,
    /// This client's account is told of each trigger that its own statements can fire.
    pub(super) lists_triggers: bool,
    pub(super) schemas: BTreeSet<String>,
}

/// One account's rows of one schema.
#[derive(Default)]
pub(super) struct SchemaRows {
    pub(super) objects: Rows,
    /// The privileges that the server applies to the schema's columns.
    pub(super) applied: Rows,
    pub(super) hashes: Hashes,
}

/// The hashes of [`SchemaRows`]; 0 stands for no rows.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Hashes {
    pub(super) triggers: u64,
    pub(super) defaults: u64,
    /// The other rows, and the account's privileges.
    rest: u64,
}

impl Account {
    /// Reads the monitor's account, and a client's unless the monitor sees everything.
    pub(super) async fn read_all(accounts: &mut Accounts<'_>) -> Result<Vec<Self>, Failure> {
        let mut all = Vec::new();
        for who in [AccountKind::Monitor, AccountKind::Client] {
            let is_survey = matches!(accounts.owner, Owner::Survey(_));
            match Self::read(accounts, who).await {
                // A survey takes what any account shows.
                Err(_) if is_survey && (who == AccountKind::Monitor || !all.is_empty()) => {}
                // Any other failure ends the attempt, because the remaining account may not see the
                // objects that this account would have shown.
                Err(Failure::NotGranted(_) | Failure::Denied(_)) if who == AccountKind::Monitor => {
                }
                // After the first catalog, that would drop the objects that only the client sees.
                Err(Failure::NotGranted(_)) if !all.is_empty() && !accounts.has_catalog() => {}
                account => all.push(account?),
            }
            if all.iter().any(Self::serves_everybody) {
                break;
            }
        }
        Ok(all)
    }

    async fn read(accounts: &mut Accounts<'_>, who: AccountKind) -> Result<Self, Failure> {
        let grants = accounts.grants(who).await?;
        let partial_revokes = accounts.query(who, Grants::PARTIAL_REVOKES).await?;
        Ok(Self {
            who,
            user: accounts.user(who).into(),
            name: accounts.query(who, NAME).await?.concat().concat(),
            grants,
            has_partial_revokes: !partial_revokes.is_empty(),
            has_cascades: !accounts.query(who, CASCADES).await?.is_empty(),
            lists_triggers: who == AccountKind::Client
                && !accounts
                    .query(who, Grants::LISTS_TRIGGERS)
                    .await?
                    .is_empty(),
            schemas: BTreeSet::from_iter(accounts.query(who, SCHEMAS).await?.concat()),
        })
    }

    pub(super) fn grants(&self) -> Grants {
        Grants::parse(self.grants.iter().map(String::as_str))
            .with_partial_revokes(self.has_partial_revokes)
            .with_account(&self.user, &self.name)
    }

    fn sees_everything(&self) -> bool {
        let grants = self.grants();
        ["TRIGGER", "SELECT", "SHOW VIEW"]
            .iter()
            .all(|privilege| grants.allow(privilege, None))
    }

    pub(super) fn serves_everybody(&self) -> bool {
        self.who == AccountKind::Monitor && self.sees_everything()
    }

    /// Runs one of the queries above for `schema`.
    pub(super) async fn query(
        &self,
        accounts: &mut Accounts<'_>,
        sql: &str,
        schema: &str,
    ) -> Result<Rows, Failure> {
        if !self.schemas.contains(schema) {
            return Ok(Rows::new());
        }
        let of_schema = format!("{sql} = {}", mysql_string(schema));
        let mut rows = accounts.query(self.who, &of_schema).await?;
        // The comparison may ignore accents.
        let own = schema.to_lowercase();
        rows.retain(|row| {
            sql == APPLIED || row.get(1).is_some_and(|name| name.to_lowercase() == own)
        });
        Ok(rows)
    }

    pub(super) async fn read_schema(
        &self,
        accounts: &mut Accounts<'_>,
        schema: &str,
    ) -> Result<SchemaRows, Failure> {
        let triggers = self.query(accounts, TRIGGERS, schema).await?;
        let defaults = self.query(accounts, DEFAULTS, schema).await?;
        let mut others = self.query(accounts, ROUTINES, schema).await?;
        if !others.is_empty() {
            others.extend(self.query(accounts, PARAMETERS, schema).await?);
        }
        others.extend(self.query(accounts, VIEWS, schema).await?);
        let applied = if self.sees_everything() {
            Rows::new()
        } else {
            self.query(accounts, APPLIED, schema).await?
        };
        let privileges = (&self.grants, self.has_partial_revokes, self.has_cascades);
        let hashes = Hashes {
            triggers: hash_rows(&triggers),
            defaults: hash_rows(&defaults),
            rest: hash(&(privileges, hash_rows(&others), hash_rows(&applied))),
        };
        Ok(SchemaRows {
            objects: [triggers, defaults, others].concat(),
            applied,
            hashes,
        })
    }

    /// Replaces the bodies that `information_schema` may have garbled by those of SHOW CREATE, which
    /// keeps the original text but costs a query for each object.
    pub(super) async fn restore_bodies(
        &self,
        accounts: &mut Accounts<'_>,
        rows: &mut SchemaRows,
    ) -> Result<(), Failure> {
        for row in &mut rows.objects {
            let [kind, schema, name, body, sql_mode, _] = &mut row[..] else {
                continue;
            };
            let has_body = matches!(kind.as_str(), "trigger" | "function" | "procedure");
            if !has_body || !may_be_garbled(body.as_bytes(), sql_mode) {
                continue;
            }
            let schema = mysql_identifier(schema);
            let name = mysql_identifier(name);
            let sql = format!("SHOW CREATE {kind} {schema}.{name}");
            let shown = match accounts.query(self.who, &sql).await {
                // The object may just have been dropped.
                Err(Failure::NotGranted(_) | Failure::Failed(_)) => Vec::new(),
                rows => rows?.concat(),
            };
            // Both texts agree up to the body's first quote.
            let start = body.split(['\'', '"']).next().unwrap_or_default();
            let original = (shown.get(2)).and_then(|whole| whole.get(whole.find(start)?..));
            match original.filter(|_| !start.is_empty()) {
                Some(original) => *body = original.into(),
                None => kind.insert_str(0, GARBLED),
            }
        }
        Ok(())
    }
}

/// A hash for which the order of the rows does not count.
pub(super) fn hash_rows(rows: &Rows) -> u64 {
    rows.iter().map(hash).fold(0, u64::wrapping_add)
}

pub(super) fn hash(value: &impl Hash) -> u64 {
    BuildHasherDefault::<DefaultHasher>::new().hash_one(value)
}
