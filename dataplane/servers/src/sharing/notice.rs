//! The notice that DDL has changed stored code. A node applies it to its own catalogs, and sends it
//! to all other nodes before the DDL's client hears of the commit.
//!
//! Each node judges a notice by its own catalog, so most notices put no statement in doubt. Nodes of
//! different builds exchange notices: a new field needs a default.

use quorumsql_config::HostgroupId;
use quorumsql_wire::sql::{Definition, StatementFacts};
use serde::{Deserialize, Serialize};

use super::mysql::ddl::Ddl;

/// The longest encoded notice. A longer one says only that anything may have changed.
const MAX_BYTES: usize = 1 << 20;

/// A change of the stored code behind one writer hostgroup.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Notice {
    hostgroup: u32,
    pub(super) change: Change,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) enum Change {
    Mysql(Ddl),
    Pgsql {
        database: Box<str>,
        definition: Box<Definition>,
        #[serde(default)]
        removes_code: bool,
    },
}

impl Notice {
    /// The notice of a MySQL text that has run in `schema`; `None` if the text defines no code.
    /// With `has_composed_ddl`, an EXECUTE may run DDL that its session has shown in a string.
    #[must_use]
    pub fn of_mysql(
        writer: HostgroupId,
        schema: &str,
        facts: &StatementFacts,
        has_composed_ddl: bool,
    ) -> Option<Self> {
        Some(Self {
            hostgroup: writer.0,
            change: Change::Mysql(Ddl::of(schema, facts, has_composed_ddl)?),
        })
    }

    /// The notice of a PostgreSQL transaction with DDL, which perhaps `removes_code` that no node has read.
    #[must_use]
    pub fn of_pgsql(
        writer: HostgroupId,
        database: &str,
        definition: Definition,
        removes_code: bool,
    ) -> Self {
        Self {
            hostgroup: writer.0,
            change: Change::Pgsql {
                database: database.into(),
                definition: Box::new(definition),
                removes_code,
            },
        }
    }

    pub(super) fn hostgroup(&self) -> HostgroupId {
        HostgroupId(self.hostgroup)
    }

    /// The notice as other nodes get it.
    #[must_use]
    pub fn encode(&self) -> String {
        let json = serde_json::to_string(self).expect("a notice has no map");
        match &self.change {
            Change::Pgsql { database, .. } if json.len() > MAX_BYTES => {
                Self::of_pgsql(self.hostgroup(), database, Definition::unknown(), true).encode()
            }
            _ => json,
        }
    }

    /// Reads the result of [`Self::encode`].
    ///
    /// # Errors
    /// The text is no notice that this build knows.
    pub fn decode(json: &str) -> Result<Self, serde_json::Error> {
        serde_json::from_str(json)
    }
}

#[cfg(test)]
mod tests {
    use quorumsql_wire::sql::{NameKey, ScanOptions, scan_mysql, scan_pgsql};

    use super::*;

    const WRITER: HostgroupId = HostgroupId(10);

    fn decoded_definition(notice: &Notice) -> Definition {
        match Notice::decode(&notice.encode()).unwrap().change {
            Change::Pgsql { definition, .. } => *definition,
            Change::Mysql(_) => unreachable!(),
        }
    }

    #[test]
    fn a_notice_arrives_as_it_was_sent() {
        let mut facts = StatementFacts::new();
        scan_mysql(b"RENAME TABLE a TO b.c", &ScanOptions::MYSQL, &mut facts);
        let notice = Notice::of_mysql(WRITER, "Shop", &facts, false).unwrap();
        assert_eq!(Notice::decode(&notice.encode()).unwrap(), notice);

        let sql = b"CREATE VIEW v AS SELECT f(); CREATE FUNCTION g() RETURNS int AS 'SELECT h()'";
        scan_pgsql(sql, &ScanOptions::PGSQL, &mut facts);
        let sent = facts.definition.unwrap();
        let arrived = decoded_definition(&Notice::of_pgsql(WRITER, "shop", *sent.clone(), false));
        assert_eq!(arrived, *sent);
        assert!(Notice::decode("{}").is_err());
    }

    #[test]
    fn a_huge_notice_puts_everything_in_doubt() {
        let mut huge = Definition::default();
        huge.calls.insert("f".repeat(MAX_BYTES).into());
        let arrived = decoded_definition(&Notice::of_pgsql(WRITER, "shop", huge, false));
        assert_eq!(arrived, Definition::unknown());
    }

    #[test]
    fn the_keys_of_names_are_those_of_earlier_builds() {
        // The test vector of FNV-1a.
        let key = serde_json::to_string(&NameKey::of(b"FooBar")).unwrap();
        assert_eq!(key, 0xbf9c_f968_u32.to_string());
    }
}
