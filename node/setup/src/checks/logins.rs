//! Turns the members' logins into findings, each with the SQL or the line of `pg_hba.conf` that
//! fixes the problem.

use std::cell::OnceCell;
use std::collections::BTreeMap;

use quorumsql_config::Protocol;
use quorumsql_readiness::login::Cause;
use quorumsql_servers::advice::MYSQL_PREAMBLE;
use quorumsql_wire::sql::quote::mysql_identifier;

use crate::checks::executor::Executor;
use crate::checks::findings::{
    ADD_THE_LINE, Build as _, Check, Finding, Findings, RUN_THE_SQL, Severity, passwordless,
};
use crate::checks::replication::Layout;
use crate::checks::statements::{CATALOG_PRIVILEGES, pg_hba_line};
use crate::facts::account::Account;
use crate::facts::answer::{Access, Defect, Refusal, Visit};
use crate::facts::group::{Group, Kind};
use crate::facts::product::Product;
use crate::facts::survey::Visits;
use crate::facts::surveyor::TIME;

/// An account, with the details that its findings need.
struct Subject<'a> {
    account: &'a Account,
    is_monitor: bool,
    product: Product,
    has_partial_revokes: bool,
    /// The password clause. The hash has a random salt and all findings must agree, so the clause
    /// is built only once.
    credential: OnceCell<String>,
}

/// Adds the findings about the group's logins. `visits` has one entry for each server.
pub(crate) fn judge(
    group: &Group,
    layout: &Layout,
    visits: &[Visits<'_>],
    findings: &mut Findings,
) {
    let can_be_managed = !matches!(layout.kind, Kind::Galera | Kind::GroupReplication);
    let all_visits = visits.iter().flatten();
    let mut states = all_visits.filter_map(|(_, visit)| (*visit)?.state.as_ref());
    let has_failover_slots = states.any(|state| state.traits.has_failover_slots);
    let subjects_for = |(product, has_partial_revokes)| {
        let subject = |account, is_monitor| Subject {
            account,
            is_monitor,
            product,
            has_partial_revokes,
            credential: OnceCell::new(),
        };
        let users: Vec<_> = group
            .users
            .iter()
            .map(|user| subject(user, false))
            .collect();
        let executor = (group.executor.as_ref().filter(|_| can_be_managed))
            .map(|account| Executor::new(account, product, has_failover_slots));
        (subject(&group.monitor, true), users, executor)
    };
    let mut subjects = BTreeMap::new();
    let mut own = Findings::default();
    for (index, (server, visits_of_server)) in group.servers.iter().zip(visits).enumerate() {
        let product = product_for(group, layout, visits, index);
        let dialect = (product, has_partial_revokes(group, layout, visits, index));
        let (monitor, users, executor) = &*subjects
            .entry(dialect)
            .or_insert_with(|| subjects_for(dialect));
        for (node, visit) in visits_of_server {
            let mut found = visit.map_or_else(
                || vec![unfinished()],
                |visit| of_visit(group, layout, visit, monitor, users),
            );
            let outcome = visit.and_then(|visit| visit.executor.as_ref());
            if let Some((executor, outcome)) = executor.as_ref().zip(outcome) {
                found.extend(executor.judge(outcome));
                let settings = visit.iter().flat_map(|visit| &visit.settings.0);
                found.extend(settings.map(|lack| executor.lack(lack)));
            }
            for mut finding in found {
                finding.server.nodes.push((*node).into());
                own.add(finding.of(group.protocol).at(server));
            }
        }
    }
    place_sql(group, layout, &mut own.0);
    own.0.into_iter().for_each(|finding| findings.add(finding));
    for user in group
        .users
        .iter()
        .filter(|user| user.is_hashed(group.protocol))
    {
        let message = "a login was not checked: the cluster has only the hash of its password";
        findings.add(
            Finding::warning(Check::Login, message)
                .of(group.protocol)
                .client(&user.name),
        );
    }
}

/// Whether accounts do not replicate between the group's servers.
fn are_independent(group: &Group, layout: &Layout) -> bool {
    layout.kind == Kind::Hostgroup || group.has_many_writers
}

/// The product of the server that will run the SQL for the findings at server `index`.
fn product_for(group: &Group, layout: &Layout, visits: &[Visits<'_>], index: usize) -> Product {
    let greeted = |visits: &Visits<'_>| visits.iter().find_map(|(_, visit)| (*visit)?.product);
    let product = if are_independent(group, layout) {
        greeted(&visits[index])
    } else {
        let of_writer = layout.writer.and_then(|writer| greeted(&visits[writer]));
        of_writer.or_else(|| visits.iter().filter_map(greeted).min())
    };
    product.unwrap_or_else(|| Product::without_greeting(group.protocol))
}

/// Whether the server that will run the SQL for the findings at server `index` has
/// `partial_revokes`. If no account could log in, the SQL escapes wildcards, which never grants too
/// much, and the next run corrects that.
fn has_partial_revokes(
    group: &Group,
    layout: &Layout,
    visits: &[Visits<'_>],
    index: usize,
) -> bool {
    let writer = layout.writer.filter(|_| !are_independent(group, layout));
    let visits = visits[writer.unwrap_or(index)].iter();
    let mut states = visits.filter_map(|(_, visit)| (*visit)?.state.as_ref());
    states.any(|state| state.traits.has_partial_revokes)
}

fn unfinished() -> Finding {
    let message = format!("the checks did not end within {} s", TIME.as_secs());
    Finding::error(Check::Connection, message)
        .action("See whether the server is overloaded or hangs.")
}

fn of_visit(
    group: &Group,
    layout: &Layout,
    visit: &Visit,
    monitor: &Subject<'_>,
    users: &[Subject<'_>],
) -> Vec<Finding> {
    let monitor_host = visit.monitor.as_ref().map_or("%", |access| &access.host);
    let monitor_account = monitor.product.account(&monitor.account.name, monitor_host);
    let tried =
        (visit.users.iter().zip(users)).filter_map(|(login, user)| Some((login.as_ref()?, user)));
    let mut found = Vec::new();
    for (login, subject) in [(&visit.monitor, monitor)].into_iter().chain(tried) {
        match login {
            Err(refusal) => {
                let is_of_server = matches!(refusal.cause, Cause::Unreachable | Cause::Tls);
                if is_of_server || !(subject.is_monitor && group.needs_no_monitor) {
                    found.push(subject.refused(refusal));
                }
            }
            Ok(access) => {
                let monitor = (monitor, monitor_account.as_str());
                let of_defect = |defect| subject.defect(defect, access, group, layout, monitor);
                found.extend(access.defects.iter().filter_map(of_defect));
            }
        }
    }
    found
}

/// Decides on which server each finding's SQL must run, and prepends the session settings. Accounts
/// replicate, so the SQL runs on the writer, unless only a replica lacks something.
fn place_sql(group: &Group, layout: &Layout, findings: &mut [Finding]) {
    let writer = layout.writer.map(|index| group.servers[index].to_string());
    let writer = writer.or_else(|| match &group.servers[..] {
        [only] => Some(only.to_string()),
        _ => None,
    });
    let of_writer = findings
        .iter()
        .filter(|finding| Some(&finding.server.address) == writer.as_ref());
    let of_writer: Vec<_> = of_writer
        .flat_map(|finding| finding.remedy.sql.clone())
        .collect();
    for finding in findings
        .iter_mut()
        .filter(|finding| !finding.remedy.sql.is_empty())
    {
        let is_own = layout.kind == Kind::Replication
            && group.protocol == Protocol::Mysql
            && writer.is_some()
            && !finding
                .remedy
                .sql
                .iter()
                .all(|statement| of_writer.contains(statement));
        if group.protocol == Protocol::Mysql {
            finding.remedy.sql.insert(0, MYSQL_PREAMBLE.into());
        }
        if is_own {
            // A transaction in a replica's binary log would get in the way of a later failover.
            finding
                .remedy
                .sql
                .insert(0, "SET SESSION sql_log_bin = 0;".into());
        }
        finding.remedy.sql_server = if is_own || are_independent(group, layout) {
            finding.server.address.clone()
        } else {
            writer.clone().unwrap_or_default()
        };
    }
}

impl Subject<'_> {
    /// Names the account for use in a sentence.
    fn name(&self) -> String {
        let what = if self.is_monitor {
            "the monitor's account"
        } else {
            "the user"
        };
        format!("{what} {}", self.account.name)
    }

    fn credential(&self) -> &str {
        (self.credential).get_or_init(|| self.product.credential(self.account))
    }

    fn creation(&self) -> Vec<String> {
        let product = self.product;
        let credential = self.credential();
        if self.is_monitor {
            product.create_monitor(&self.account.name, credential)
        } else {
            product.create_application(self.account, credential, self.has_partial_revokes)
        }
    }

    fn grant_database(&self, database: &str, host: &str) -> String {
        let account = self.product.account(&self.account.name, host);
        (self.product).grant_database(database, &account, self.has_partial_revokes)
    }

    fn refused(&self, refusal: &Refusal) -> Finding {
        let who = self.name();
        let name = &self.account.name;
        let database = &refusal.database;
        if let Some(host) = &refusal.passwordless_host {
            let with = self.product.describe_credential(self.account.origin);
            let statement = self.product.set_password(name, host, self.credential());
            return passwordless(&who, with, statement);
        }
        let login = |message: String| Finding::error(Check::Login, message);
        let mut finding = match refusal.cause {
            Cause::Unreachable => Finding::error(Check::Connection, "no connection").action(
                "Check the host, the port and the protocol, that the server listens on an address \
                 that the nodes reach (listen_addresses, bind-address), and firewalls. If it is a \
                 former primary, rewind or rebuild it as a replica before it runs again.",
            ),
            Cause::Hba(address) => {
                // The monitor reads the catalog of each database that clients use.
                let database = if self.is_monitor { "" } else { database };
                let mut finding =
                    Finding::error(Check::Hba, format!("pg_hba.conf does not allow {who}"));
                finding.remedy.pg_hba.push(pg_hba_line(database, name, address));
                if refusal.account_exists == Some(false) {
                    finding.remedy.sql = self.creation();
                }
                let hint = if database.is_empty() && !self.is_monitor {
                    " If a line allows it for one database, name that with ctl setup --database."
                } else {
                    ""
                };
                finding.action(format!("{ADD_THE_LINE}{hint}"))
            }
            Cause::Password => self.wrong_password(refusal.account_exists),
            Cause::Tls => Finding::error(Check::Connection, "no TLS connection")
                .action("Check the server's TLS and *-ssl_p2s_* (docs/configure/tls.md)."),
            Cause::NeedsTls => login("the server demands TLS".into())
                .action("Set use_ssl = 1 in its row (docs/configure/tls.md)."),
            Cause::NoLogin => login(format!("{who} may not log in"))
                .action(RUN_THE_SQL)
                .sql([format!(
                    "ALTER ROLE {} LOGIN;",
                    self.product.identifier(name)
                )]),
            Cause::NoDatabase | Cause::DatabaseDenied if database.is_empty() => {
                login(format!("no database was found that {who} can connect to"))
                    .action("Name one with ctl setup --database.")
            }
            Cause::NoDatabase if self.is_monitor => login(format!(
                "the monitor's database {database} does not exist"
            ))
            .admin_action("pgsql", "variables", "SET pgsql-monitor_dbname = 'NAME'"),
            Cause::NoDatabase => login(format!("the database {database} does not exist"))
                .action(if self.product == Product::Postgresql {
                    "Correct --database, or run the SQL below as a superuser or a member of the role."
                } else {
                    "Correct --database, or run the SQL below."
                })
                .sql([self.product.create_database(database, name)]),
            Cause::DatabaseDenied => Finding::error(
                Check::Grant,
                format!("{who} may not use the database {database}"),
            )
            .action(RUN_THE_SQL)
            .sql([self.grant_database(database, refusal.host.as_deref().unwrap_or("%"))]),
            Cause::Other => login(format!("{who} cannot log in")),
        };
        finding.cause.detail.clone_from(&refusal.text);
        finding
    }

    /// The finding for a refused password. Never advises changing the password of an existing
    /// account, which an application may be using.
    fn wrong_password(&self, account_exists: Option<bool>) -> Finding {
        let who = self.name();
        let give = if !self.account.password_ref.is_empty() {
            "correct what its password_ref refers to"
        } else if self.is_monitor {
            "give ctl setup its password with --monitor-password-file FILE or \
             QUORUMSQL_MONITOR_PASSWORD, or name another account with --monitor-user"
        } else {
            "give ctl setup its password with --password-file FILE or QUORUMSQL_APP_PASSWORD"
        };
        let create = self.product.describe_credential(self.account.origin);
        let (message, action) = match account_exists {
            Some(true) => {
                let message = format!("the password of {who} is wrong or has expired");
                return Finding::error(Check::Login, message)
                    .action(format!("The role exists: {give}."));
            }
            Some(false) => (
                format!("{who} does not exist"),
                format!("Create it with {create}."),
            ),
            None => (
                format!("{who} does not exist, or has another password"),
                format!("If it exists, {give}. Otherwise create it with {create}."),
            ),
        };
        let offer = if self.is_monitor {
            " With --dba-user NAME, ctl setup creates it."
        } else {
            ""
        };
        Finding::error(Check::Login, message)
            .action(action + offer)
            .sql(self.creation())
    }

    /// The finding for a missing or excessive privilege. `monitor_account` is the monitor as GRANT
    /// names it.
    fn defect(
        &self,
        defect: &Defect,
        access: &Access,
        group: &Group,
        layout: &Layout,
        (monitor, monitor_account): (&Self, &str),
    ) -> Option<Finding> {
        let who = self.name();
        let has_replicas = group.servers.len() > 1 && group.kind != Kind::Hostgroup;
        let grant = |severity, message: String, statements: Vec<String>| {
            Finding::new(severity, Check::Grant, message)
                .action(RUN_THE_SQL)
                .sql(statements)
        };
        let to_monitor = |what: &str| format!("GRANT {what} TO {monitor_account};");
        Some(match defect {
            Defect::ReplicaStatus => grant(
                if has_replicas && !layout.shares_storage {
                    Severity::Error
                } else {
                    Severity::Warning
                },
                format!("{who} may not see the state of replication"),
                vec![self.product.grant_replica_status(monitor_account)],
            ),
            Defect::GroupTables => grant(
                Severity::Error,
                format!("{who} may not see the state of the replication group"),
                vec![to_monitor("SELECT ON performance_schema.*")],
            ),
            Defect::Process => grant(
                Severity::Warning,
                format!("{who} lacks PROCESS, so new triggers and routines may be noticed late"),
                vec![to_monitor("PROCESS ON *.*")],
            ),
            Defect::HiddenSchemas(schemas) => {
                let scopes = if access.has_competing_grant {
                    vec!["*".into()]
                } else {
                    schemas.iter().map(|name| mysql_identifier(name)).collect()
                };
                let of_scope =
                    |scope: &String| to_monitor(&format!("{CATALOG_PRIVILEGES} ON {scope}.*"));
                let message = format!(
                    "no account is certain to see the triggers and views of {}, so connections are reset between \
                     the clients of {who}, who can lose the session state that such code leaves",
                    schemas.join(", ")
                );
                grant(
                    Severity::Warning,
                    message,
                    scopes.iter().map(of_scope).collect(),
                )
            }
            Defect::CatalogLogin(refusal) => {
                let mut finding = monitor.refused(refusal);
                finding.cause.severity = Severity::Warning;
                finding.problem = format!(
                    "{} cannot connect to the database {}, so nodes read its catalog as a client's user",
                    monitor.name(),
                    refusal.database
                );
                finding
            }
            Defect::NoSchema => {
                Finding::warning(Check::Grant, format!("{who} has privileges in no schema"))
                    .action("Name its schema with ctl setup --database to get the GRANT.")
            }
            Defect::BypassesReadOnly => {
                // No privilege overrides `innodb_read_only`.
                if !has_replicas || layout.shares_storage || access.bypass.privileges.is_empty() {
                    return None;
                }
                let message = format!(
                    "{who} can write despite read_only, with {}, so a former primary would take its \
                     writes",
                    access.bypass.privileges.join(" and ")
                );
                let account = self.product.account(&self.account.name, &access.host);
                Finding::warning(Check::Grant, message)
                    .action(
                        "Run the SQL below, unless administrators use this account or its roles: \
                         then give the application an account of its own.",
                    )
                    .sql(access.bypass.revocation(&account))
            }
        })
    }
}
