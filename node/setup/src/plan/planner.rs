//! Plans the configuration for `ctl setup`. The plan adds rows. Of existing values, the plan
//! changes only passwords that were given, settings that still have their defaults, and pool sizes
//! that setup chose. [`adoption`] may also merge the hostgroups of an import.

use quorumsql_config::Protocol;
use quorumsql_documents::import::pgbouncer::PLACEHOLDER_COMMENT;
use quorumsql_documents::{Document, Row};
use quorumsql_runtime::conflicts::SPLIT_COMMENT;
use quorumsql_wire::sql::quote;

use crate::checks::findings::{Build as _, Check, Finding, Findings, Severity};
use crate::checks::replication::{Layout, SHARED_STORAGE};
use crate::checks::split::CONSISTENCY;
use crate::checks::{managers, promotion};
use crate::facts::account::{Account, Origin};
use crate::facts::databases::ANY;
use crate::facts::group::{Group, Kind};
use crate::facts::survey::Survey;
use crate::facts::tables::{
    self, COMMENT, DATABASE_COMMENT, DOMAINS, Tables, number, prefix, row, text,
};
use crate::plan::request::Request;
use crate::plan::{adoption, empty, pools, split};

/// The lowest id of setup's rules. Operators choose lower ids, so their rules with `apply = 1` come
/// first.
const FIRST_RULE_ID: u32 = 10_000;
pub(crate) const WEB_ENABLED: &str = "admin-web_enabled";

struct Planner<'a> {
    before: Tables<'a>,
    after: Document,
    request: &'a Request,
    group: &'a Group,
}

/// Returns the whole planned configuration; `None` if a new domain has no writer.
pub(crate) fn plan(
    before: Tables<'_>,
    request: &Request,
    survey: &Survey,
    layout: &Layout,
    findings: &mut Findings,
) -> Option<Document> {
    let group = &survey.groups[0];
    let mut planner = Planner {
        before,
        after: before.document.clone(),
        request,
        group,
    };
    if group.kind == Kind::Unknown {
        layout.writer?;
        planner.add_domain(layout);
        adoption::plan(before, &mut planner.after, group, findings);
    }
    planner.add_servers(layout);
    let is_managed = group.managed_row(before).is_some();
    if layout.shares_storage && request.protocol == Protocol::Mysql && !is_managed {
        planner.declare_shared_storage();
    }
    planner.set("monitor_username", &group.monitor.name);
    planner.set("monitor_password", &group.monitor.password);
    if let Some(executor) = group.executor.as_ref().filter(|_| request.managed) {
        let mut obstacles = managers::signs(before, survey, 0, Severity::Error);
        obstacles.extend(promotion::obstacle(group, layout));
        if obstacles.is_empty() {
            planner.hand_over(executor);
        }
        obstacles
            .into_iter()
            .for_each(|obstacle| findings.add(obstacle));
    }
    match before.user(&request.user) {
        Some(user) => planner.update_user(user, findings),
        None => planner.add_user(),
    }
    let is_ours = planner.check_home(findings);
    if request.split && is_ours {
        let planned = Tables::new(&planner.after, request.protocol);
        let database = request.client(planned, survey).database;
        for scope in split::missing_scopes(planned, group, &request.user, &database) {
            planner.add_split(layout, scope);
        }
    }
    if let Some(level) = request.read_consistency.as_ref().filter(|_| is_ours) {
        planner.set_consistency(level, true);
    }
    // The sizes come last, because a split gives each server a second pool.
    let planned = Tables::new(&planner.after, request.protocol);
    let servers = pools::sized_rows(planned, group, &survey.states(0), survey.nodes());
    *planner.table("servers") = servers;
    empty::add_rows(&mut planner.after, group);
    Some(planner.after)
}

/// The tables and variables of `after` that differ from `before`. Committing only these keeps
/// staged edits of other modules from blocking the commit.
pub(crate) fn difference(before: &Document, mut after: Document) -> Document {
    after
        .tables
        .retain(|name, rows| before.tables.get(name) != Some(rows));
    after
        .variables
        .retain(|name, value| before.variables.get(name) != Some(value));
    after
}

impl Planner<'_> {
    fn table(&mut self, name: &str) -> &mut Vec<Row> {
        let name = format!("{}_{name}", prefix(self.request.protocol));
        self.after.tables.entry(name).or_default()
    }

    fn set(&mut self, variable: &str, value: &str) {
        let name = format!("{}-{variable}", prefix(self.request.protocol));
        self.after.variables.insert(name, value.into());
    }

    fn add_domain(&mut self, layout: &Layout) {
        let hostgroups = &self.group.hostgroups;
        let mut domain = row([
            ("writer_hostgroup", &hostgroups[0]),
            ("reader_hostgroup", &self.group.reader()),
            ("comment", &COMMENT),
        ]);
        let (table, writer_is_also_reader) = match layout.kind {
            // With `writer_is_also_reader = 2`, the backup writers serve the reads.
            Kind::Galera => ("galera_hostgroups", Some(2)),
            // Group Replication has no value 2, and a multi-primary group has no read-only members.
            Kind::GroupReplication => (
                "group_replication_hostgroups",
                Some(u8::from(layout.is_multi_primary)),
            ),
            _ => ("replication_hostgroups", None),
        };
        if let Some(readers) = writer_is_also_reader {
            domain.extend(row([
                ("backup_writer_hostgroup", &hostgroups[1]),
                ("offline_hostgroup", &hostgroups[3]),
                ("writer_is_also_reader", &readers),
            ]));
        }
        // Only the first setup turns the console on, so that a later setup respects an operator who
        // turned it off.
        let mut rows = self.after.tables.values().flatten();
        if !rows.any(|row| text(row, "comment") == COMMENT) {
            self.after
                .variables
                .insert(WEB_ENABLED.into(), "true".into());
        }
        self.table(table).push(domain);
    }

    fn add_servers(&mut self, layout: &Layout) {
        let group = self.group;
        for (index, server) in group.servers.iter().enumerate() {
            let mut rows = self.before.rows("servers").iter();
            if rows.any(|row| server.is_row(row) && group.has(row, "hostgroup_id")) {
                continue;
            }
            let is_writer = layout.writer == Some(index);
            let hostgroup = match layout.kind {
                _ if is_writer => group.hostgroups[0],
                Kind::Galera => group.hostgroups[1],
                _ => self.group.reader(),
            };
            // Where all members are writable, the highest weight gets the writer's role.
            let is_preferred =
                is_writer && (layout.kind == Kind::Galera || layout.is_multi_primary);
            self.table("servers").push(row([
                ("hostgroup_id", &hostgroup),
                ("hostname", &server.host),
                ("port", &server.port),
                ("weight", &(1 + u8::from(is_preferred))),
                ("use_ssl", &u8::from(server.use_ssl)),
                ("comment", &COMMENT),
            ]));
        }
    }

    fn declare_shared_storage(&mut self) {
        let group = self.group;
        for pair in self.table("replication_hostgroups") {
            let is_default = ["", "read_only"].contains(&text(pair, "check_type"));
            if group.has(pair, "writer_hostgroup") && is_default {
                pair.insert("check_type".into(), Some(SHARED_STORAGE.into()));
            }
        }
    }

    /// Sets the executor's account, and makes the domain managed if it is not yet.
    fn hand_over(&mut self, executor: &Account) {
        let group = self.group;
        self.set("executor_username", &executor.name);
        self.set("executor_password", &executor.password);
        if group.managed_row(self.before).is_some() {
            return;
        }
        let mut settings = row([("executor", &"managed")]);
        // After a failover between two servers, no replica is left to confirm commits.
        if group.size() == 2 {
            settings.extend(row([("min_copies", &1)]));
        }
        let rows = self.after.tables.entry(DOMAINS.into()).or_default();
        if let Some(own) = rows.iter_mut().find(|row| group.is_domain_row(row)) {
            own.extend(settings);
        } else {
            settings.extend(row([
                ("protocol", &prefix(group.protocol)),
                ("writer_hostgroup", &group.hostgroups[0]),
                ("comment", &COMMENT),
            ]));
            rows.push(settings);
        }
    }

    /// The column and the value that store `--database`.
    fn database_cell(&self) -> Option<(&'static str, String)> {
        let database = Some(&self.request.database).filter(|name| !name.is_empty())?;
        Some(match self.request.protocol {
            Protocol::Mysql => ("default_schema", database.clone()),
            Protocol::Pgsql => ("comment", format!("{DATABASE_COMMENT}{database}")),
        })
    }

    fn add_user(&mut self) {
        let mut user = row([
            ("username", &self.request.user),
            ("password", &self.request.password.as_deref().unwrap_or("")),
            ("default_hostgroup", &self.group.hostgroups[0]),
        ]);
        // A user that was looked up until now keeps its restrictions.
        let looked_up = self
            .before
            .user(ANY)
            .filter(|row| text(row, "active") != "0");
        for column in ["use_ssl", "max_connections", "attributes"] {
            user.extend(looked_up.and_then(|row| Some((column.into(), row.get(column)?.clone()))));
        }
        user.extend(
            self.database_cell()
                .map(|(column, value)| (column.into(), Some(value))),
        );
        self.table("users").push(user);
    }

    /// Returns whether the user's statements go to this domain, and reports it if they do not.
    fn check_home(&self, findings: &mut Findings) -> bool {
        let planned = Tables::new(&self.after, self.request.protocol);
        let name = &self.request.user;
        let Some(old) = self
            .request
            .home(planned)
            .filter(|id| !self.group.hostgroups.contains(id))
        else {
            return true;
        };
        let table = prefix(self.request.protocol);
        let new = self.group.hostgroups[0];
        let mapped = planned
            .database(self.request.database(planned))
            .filter(|row| number(row, "hostgroup") == Some(old));
        let (subject, statement) = match mapped.map(|row| text(row, "name")) {
            Some(database) => (
                format!("the database {database} has hostgroup"),
                format!(
                    "UPDATE pgsql_databases SET hostgroup = {new} WHERE name = {}",
                    quote::string(database)
                ),
            ),
            None => (
                format!("{name} has default_hostgroup"),
                format!(
                    "UPDATE {table}_users SET default_hostgroup = {new} WHERE username = {}",
                    quote::string(name)
                ),
            ),
        };
        let message = format!(
            "{subject} {old}, but these servers have hostgroup {new}; spell them as in \
             {table}_servers, name another user or database, or move this one after ctl setup --force"
        );
        let finding = Finding::error(Check::Configuration, message).of(self.request.protocol);
        findings.add(finding.admin_action(table, "users", &statement));
        false
    }

    fn update_user(&mut self, user: &Row, findings: &mut Findings) {
        let protocol = self.request.protocol;
        let name = &self.request.user;
        let table = prefix(protocol);
        let literal = quote::string(name);
        let mut report = |finding: Finding, change: String| {
            let statement = format!("UPDATE {table}_users SET {change} WHERE username = {literal}");
            findings.add(
                finding
                    .of(protocol)
                    .admin_action(table, "users", &statement),
            );
        };
        let error = |message: String| Finding::error(Check::Configuration, message);
        if text(user, "active") == "0" || !tables::is_frontend(user) {
            let message = format!("the row of {name} allows no client");
            report(error(message), "active = 1, frontend = 1".into());
        }
        let stored = Account::of_user(self.before, user);
        // Keep a hash or a reference. Also keep a mapped user's password, which was not checked.
        let is_replaceable = self.group.users[0].origin == Origin::Given
            && !stored.is_hashed(protocol)
            && stored.password_ref.is_empty();
        let password = self.request.password.clone().filter(|_| is_replaceable);
        let database = self
            .database_cell()
            .filter(|(column, _)| text(user, column).is_empty());
        for row in self
            .table("users")
            .iter_mut()
            .filter(|row| text(row, "username") == name)
        {
            row.extend(
                password
                    .clone()
                    .map(|password| ("password".into(), Some(password))),
            );
            row.extend(
                database
                    .clone()
                    .map(|(column, value)| (column.into(), Some(value))),
            );
        }
    }

    fn set_consistency(&mut self, level: &str, replaces_own: bool) {
        let name = &self.request.user;
        let users = self.table("users").iter_mut();
        for user in users.filter(|row| text(row, "username") == name) {
            let mut attributes = tables::attributes(user);
            let own = attributes.get(CONSISTENCY);
            if own.is_none_or(|own| replaces_own && own != level) {
                attributes.insert(CONSISTENCY.into(), level.into());
                let attributes = serde_json::Value::Object(attributes).to_string();
                user.insert("attributes".into(), Some(attributes));
            }
        }
    }

    /// Adds the rule for `database`, or for all databases.
    fn add_split(&mut self, layout: &Layout, database: Option<String>) {
        let before = self.before;
        let name = &self.request.user;
        let rules = before.rows("query_rules");
        let planned = self.table("query_rules");
        // The placeholder would end the evaluation before this rule.
        planned.retain(|rule| text(rule, "comment") != PLACEHOLDER_COMMENT);
        let last = planned
            .iter()
            .filter_map(|rule| number(rule, "rule_id"))
            .max();
        let id = FIRST_RULE_ID.max(last.unwrap_or(0).saturating_add(1));
        // The rule has no `apply`, so later rules and fast routing still take effect.
        let mut rule = row([
            ("rule_id", &id),
            ("active", &1),
            ("username", name),
            ("match_digest", &split::reads(self.request.protocol)),
            ("destination_hostgroup", &self.group.reader()),
            ("comment", &SPLIT_COMMENT),
        ]);
        rule.extend(database.map(|name| (before.database_column().into(), Some(name))));
        self.table("query_rules").push(rule);
        self.set_consistency("strong", false);
        // A writer among the readers never lags, so it would take every read that should wait for a
        // replica. The variable applies to all domains, so leave it alone if another domain may
        // rely on it or the operator may have chosen its value.
        let is_other_reader = |id| {
            let mut pairs = before.rows("replication_hostgroups").iter();
            id != self.group.reader()
                && pairs.any(|pair| number(pair, "reader_hostgroup") == Some(id))
        };
        let of_rules = rules
            .iter()
            .filter_map(|rule| number(rule, "destination_hostgroup"));
        let of_users = before
            .active_users()
            .filter_map(|user| number(user, "default_hostgroup"));
        let is_in_use = of_rules.chain(of_users).any(is_other_reader)
            || rules
                .iter()
                .any(|rule| text(rule, "comment") == SPLIT_COMMENT);
        if layout.kind == Kind::Replication && !is_in_use {
            self.set(split::WRITER_READS, "false");
        }
    }
}
