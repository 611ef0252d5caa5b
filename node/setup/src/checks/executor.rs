//! Findings about the executor's account, and about what a server lacks for a promotion.

use quorumsql_config::Protocol;
use quorumsql_readiness::login::Cause;
use quorumsql_servers::advice::MYSQL_PREAMBLE;
use quorumsql_topology::promotion::{Lack, Remedy};

use crate::checks::findings::{
    ADD_THE_LINE, Build as _, Check, Finding, RUN_THE_SQL, Severity, passwordless,
};
use crate::checks::statements::pg_hba_line;
use crate::facts::account::Account;
use crate::facts::answer::Refusal;
use crate::facts::lack::{Lacks, Step};
use crate::facts::own_accounts::EXECUTOR_DATABASE;
use crate::facts::product::Product;

const IN_DATABASE: &str = "-- Run the following while connected to the database postgres.";

const FOR_SLOTS: &str =
    "-- With the next grant, the cluster keeps slots, up to max_slot_wal_keep_size.";

/// The executor's account, with the details that its findings need.
pub(crate) struct Executor<'a> {
    account: &'a Account,
    product: Product,
    /// The password clause. The hash has a random salt and all findings must agree, so the clause
    /// is built only once.
    credential: String,
    creation: Vec<String>,
    /// The grants without which the executor works too.
    optional: Vec<String>,
}

impl<'a> Executor<'a> {
    pub(crate) fn new(account: &'a Account, product: Product, has_failover_slots: bool) -> Self {
        let grants = |protocol, is_mariadb| {
            let statements = quorumsql_replication::grants(protocol, is_mariadb, &account.name);
            statements
                .iter()
                .map(|statement| terminated(statement))
                .collect()
        };
        let mut optional = Vec::new();
        if product == Product::Postgresql {
            let for_hba = quorumsql_replication::pg_hba_grants(&account.name);
            let for_slots = quorumsql_replication::slot_grant(&account.name, has_failover_slots);
            optional.extend(for_hba.map(|grant| terminated(&grant)));
            optional.extend([FOR_SLOTS.into(), terminated(&for_slots)]);
        }
        let grants: Vec<String> = match product {
            Product::Postgresql => {
                let needed = grants(Protocol::Pgsql, false);
                [vec![IN_DATABASE.into()], needed, optional.clone()].concat()
            }
            Product::Mariadb => grants(Protocol::Mysql, true),
            Product::Mysql => grants(Protocol::Mysql, false),
            // The next run can log in, and then names the grants or says that the server is too
            // old.
            Product::Mysql5 | Product::MariadbOrMysql => Vec::new(),
        };
        let credential = product.credential(account);
        Self {
            account,
            product,
            creation: [vec![product.create(&account.name, &credential)], grants].concat(),
            credential,
            optional,
        }
    }

    /// The findings of one member at one server.
    pub(crate) fn judge(&self, outcome: &Result<Lacks, Refusal>) -> Vec<Finding> {
        match outcome {
            Ok(Lacks(lacks)) => {
                let mut found: Vec<_> = lacks.iter().map(|lack| self.lack(lack)).collect();
                // An optional grant is no finding, so it is printed only beside other SQL.
                let last = found
                    .iter_mut()
                    .rfind(|finding| !finding.remedy.sql.is_empty());
                if let Some(last) = last {
                    last.remedy.sql.extend_from_slice(&self.optional);
                }
                found
            }
            Err(refusal) => vec![self.refused(refusal)],
        }
    }

    pub(crate) fn lack(&self, lack: &Lack) -> Finding {
        let severity = if lack.prevents_protection() {
            Severity::Error
        } else {
            Severity::Warning
        };
        let mut finding = Finding::new(severity, Check::Promotion, &lack.problem);
        finding.remedy.step = Step::of(&lack.remedy);
        let Remedy::AccountSql(sql) = &lack.remedy else {
            return finding.action(lack.remedy.to_string());
        };
        // Every finding with SQL gets the preamble later, in a line of its own.
        let statement = sql.trim_start_matches(MYSQL_PREAMBLE).trim_start();
        let place = (self.product == Product::Postgresql).then(|| IN_DATABASE.to_owned());
        finding
            .action(RUN_THE_SQL)
            .sql(place.into_iter().chain([terminated(statement)]))
    }

    /// The finding for a refused login. Never advises changing the password of an existing account,
    /// which replicas may be using.
    fn refused(&self, refusal: &Refusal) -> Finding {
        const GIVE: &str = "give ctl setup --managed its password with --executor-password-file \
            FILE or QUORUMSQL_EXECUTOR_PASSWORD";
        let name = &self.account.name;
        let error = |check, what| Finding::error(check, format!("the failover user {name} {what}"));
        let create = self.product.describe_credential(self.account.origin);
        if let Some(host) = &refusal.passwordless_host {
            let statement = self.product.set_password(name, host, &self.credential);
            return passwordless(&format!("the failover user {name}"), create, statement);
        }
        let mut finding = match (refusal.cause, refusal.account_exists) {
            (Cause::Hba(address), _) => {
                let mut finding = error(Check::Hba, "is not allowed by pg_hba.conf");
                finding
                    .remedy
                    .pg_hba
                    .push(pg_hba_line(EXECUTOR_DATABASE, name, address));
                finding.action(ADD_THE_LINE)
            }
            (Cause::Password, Some(true)) => error(Check::Login, "has another password")
                .action(format!("The role exists: {GIVE}.")),
            (Cause::Password, Some(false)) => {
                error(Check::Login, "does not exist").action(format!("Create it with {create}."))
            }
            (Cause::Password, None) => {
                error(Check::Login, "does not exist, or has another password").action(format!(
                    "If it exists, {GIVE}. Otherwise create it with {create}."
                ))
            }
            _ => error(Check::Login, "cannot check the server"),
        };
        let may_be_missing = refusal.cause == Cause::Password && refusal.account_exists.is_none();
        if may_be_missing || refusal.account_exists == Some(false) {
            finding.remedy.sql.clone_from(&self.creation);
        }
        finding.cause.detail.clone_from(&refusal.text);
        finding
    }
}

fn terminated(statement: &str) -> String {
    format!("{};", statement.trim_end_matches(';'))
}
