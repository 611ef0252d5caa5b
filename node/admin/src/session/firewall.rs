//! `LEARN … FIREWALL`: adds the statements that the nodes have run to the whitelist in MEMORY.

use std::collections::{BTreeSet, HashSet};

use quorumsql_config::Protocol;
use quorumsql_sql::{Done, SqlError};
use quorumsql_stats::firewall::LearnedRule;
use quorumsql_stats::spelling::spell;
use quorumsql_store::command::Value;

use super::{AdminSession, ChangeSet};

const RULES: &str = "{mysql|pgsql}_firewall_whitelist_rules";
const USERS: &str = "{mysql|pgsql}_firewall_whitelist_users";
const RULE_KEY: &str = "username, client_address, {schemaname|database}, flagIN, digest";

/// Rows of one INSERT; SQLite limits the number of parameters.
const ROWS_PER_INSERT: usize = 500;

impl AdminSession {
    /// Adds the missing rules of one user or of all users. Existing rows stay unchanged.
    pub(super) async fn learn_firewall(
        &mut self,
        protocol: Protocol,
        user: Option<String>,
        sql: &str,
    ) -> Result<Done, SqlError> {
        self.check_writable().await?;
        self.barrier(self.read_level).await?;
        let (mut rules, warnings) = self
            .context
            .read(None, move |context, _| {
                let mut warnings = Vec::new();
                let statistics = context.facts.statistics();
                Ok((statistics.learned_rules(protocol, &mut warnings), warnings))
            })
            .await?;
        warnings.into_iter().for_each(|text| self.warn(text));
        rules.retain(|rule| user.as_ref().is_none_or(|user| *user == rule.key.0));
        let (rules, mut users) = self.missing_rows(protocol, rules).await?;
        // With the firewall on, a user without a row is protected, and a DETECTING row would end
        // the protection.
        let config = self.context.dataplane.config();
        if config.side(protocol).variables.firewall_enabled {
            users.clear();
        }
        let done = Done {
            tag: "LEARN".into(),
            affected: rules.len() as u64,
            info: format!(
                "{} rules and {} users added to MEMORY",
                rules.len(),
                users.len()
            ),
            ..Done::default()
        };
        self.commit_changes(ChangeSet {
            statements: statements(protocol, rules, users),
            modules: vec![spell("{MYSQL|PGSQL} FIREWALL", protocol)],
            text: sql.into(),
            ..ChangeSet::default()
        })
        .await?;
        Ok(done)
    }

    /// Returns the `rules`, and the users of the rules, that have no row yet, not even an inactive
    /// row.
    async fn missing_rows(
        &self,
        protocol: Protocol,
        mut rules: Vec<LearnedRule>,
    ) -> Result<(Vec<LearnedRule>, BTreeSet<String>), SqlError> {
        self.read_tables(move |_, connection| {
            let keys = |columns: &str, table: &str| {
                let sql = spell(&format!("SELECT {columns} FROM main.{table}"), protocol);
                let mut select = connection.prepare(&sql)?;
                let keys = select.query_map([], |row| row.get(0))?;
                keys.collect::<Result<HashSet<String>, _>>()
            };
            let known = keys("CAST(username AS TEXT)", USERS)?;
            let users = rules.iter().map(|rule| rule.key.0.clone());
            let users = users.filter(|user| !known.contains(user)).collect();
            let known = keys(&RULE_KEY.replace(", ", " || char(10) || "), RULES)?;
            rules.retain(|rule| {
                let (user, address, schema, flag, digest) = &rule.key;
                !known.contains(&format!("{user}\n{address}\n{schema}\n{flag}\n{digest}"))
            });
            Ok((rules, users))
        })
        .await
    }
}

fn statements(
    protocol: Protocol,
    rules: Vec<LearnedRule>,
    users: BTreeSet<String>,
) -> Vec<(String, Vec<Value>)> {
    let rule = |LearnedRule { key, comment }| {
        let (user, address, schema, flag, digest) = key;
        let [user, address, schema, digest, comment] =
            [user, address, schema, digest, comment].map(Value::Text);
        let flag = Value::Integer(flag.into());
        vec![user, address, schema, flag, digest, comment]
    };
    let user = |name: String| {
        let values = [&*name, "", "DETECTING", "learned"];
        values.map(|text| Value::Text(text.into())).into()
    };
    let into_rules = spell(&format!("{RULES} ({RULE_KEY}, comment)"), protocol);
    let into_users = spell(USERS, protocol) + " (username, client_address, mode, comment)";
    let mut statements = inserts(&into_rules, &Vec::from_iter(rules.into_iter().map(rule)));
    statements.extend(inserts(
        &into_users,
        &Vec::from_iter(users.into_iter().map(user)),
    ));
    statements
}

fn inserts(into: &str, rows: &[Vec<Value>]) -> Vec<(String, Vec<Value>)> {
    let insert = |rows: &[Vec<Value>]| {
        let tuple = format!("({})", vec!["?"; rows[0].len()].join(", "));
        let tuples = vec![tuple; rows.len()].join(", ");
        let sql = format!("INSERT OR IGNORE INTO {into} VALUES {tuples}");
        (sql, rows.concat())
    };
    rows.chunks(ROWS_PER_INSERT).map(insert).collect()
}
