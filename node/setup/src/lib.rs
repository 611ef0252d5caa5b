//! The node's part of `ctl setup` and `ctl doctor` (docs/configure/servers.md#add-servers-with-ctl-setup).
//!
//! ```text
//! request, tables ─► Group ─► survey ─► each member: visit ─► Answer
//!                                                               ├─► logins, replication, capacity, promotion ─► findings
//!                                                               └─► plan ─► Document, endpoints, Trial
//! ```
//!
//! A visit (`visit`, `state`, `bypass`) logs in and reads, and never changes a server. The caller
//! commits the plan, and then runs the `trial`, which reads through the node. `routing` asks the
//! node's router, and `traffic` reads each member's counters. Only `monitor_account` changes a server.
#![forbid(unsafe_code)]

mod checks;
mod facts;
mod plan;

use std::path::PathBuf;
use std::sync::Arc;

use data_encoding::HEXLOWER;
use futures::future::join_all;
use quorumsql_config::Protocol;
use quorumsql_documents::Document;
use quorumsql_failover::operator::Operator;
use quorumsql_host::config::ListenSection;
use quorumsql_proto::admin::{CheckResponse, SetupRequest, SetupResponse, Topology};
use quorumsql_stats::Statistics;
use quorumsql_tasks::BoxFuture;
use sha2::{Digest as _, Sha256};
use tokio::sync::Semaphore;

use self::checks::findings::{Check, Finding, Findings, Severity};
use self::checks::replication::Layout;
use self::checks::{
    capacity, logins, long_reads, promotion, replication, routing, split, storage, tls, versions,
    weak_commits,
};
use self::facts::group::{Account, Group, Kind, Origin};
use self::facts::stored_code::Target;
use self::facts::survey::{Survey, Surveyor};
use self::facts::tables::Tables;
use self::facts::{group, managers, stored_code, tables, traffic};
pub use self::plan::handover::Handover;
use self::plan::monitor_account::{Creation, Failure};
pub use self::plan::request::SetupError;
use self::plan::request::Wish;
pub use self::plan::trial::Trial;
use self::plan::{adoption, empty, endpoints, planner, scripts, service};

/// The most calls that a node works on at once.
const MAX_CALLS: usize = 4;

/// The default name of the monitor's account.
const MONITOR: &str = "monitor";
/// The default name of the executor's account.
const EXECUTOR: &str = "executor";

/// The changes that `ctl setup` would make.
pub struct Plan {
    /// The tables and variables that differ from the configuration in force.
    pub document: Document,
    /// The argument for [`Checker::try_read`], if reads are to go to replicas.
    pub trial: Option<Trial>,
    /// The argument for [`Checker::await_handover`], with `--managed` and no error.
    pub handover: Option<Handover>,
    /// The warnings that the plan's `LOAD` will give, and that are among the findings already.
    pub reported_conflicts: Vec<String>,
}

/// Checks servers and accounts from every member, and plans their configuration.
pub struct Checker {
    surveyor: Arc<Surveyor>,
    operator: Operator,
    calls: Semaphore,
    authority: Option<PathBuf>,
}

impl Checker {
    /// Creates the checker, and starts answering the surveys of other members. `authority` is the
    /// file of the cluster's CA for clients, unless the operator has given the node a certificate.
    pub fn start(
        operator: Operator,
        listen: ListenSection,
        authority: Option<PathBuf>,
        statistics: &Statistics,
    ) -> Arc<Self> {
        let surveyor = Arc::new(Surveyor {
            consensus: operator.consensus.clone(),
            runtime: operator.runtime.clone(),
            dataplane: operator.dataplane.clone(),
            listen,
        });
        let weak = Arc::downgrade(&surveyor);
        let _ = statistics.setup.set(Box::new(move |question| {
            weak.upgrade().ok_or("it is stopping")?.answer(question)
        }));
        Arc::new(Self {
            surveyor,
            operator,
            calls: Semaphore::new(MAX_CALLS),
            authority,
        })
    }

    /// `ctl doctor`: checks the servers and users of `in_force`.
    ///
    /// # Errors
    /// Too many calls are running.
    pub fn check(&self, in_force: Document) -> BoxFuture<'_, Result<CheckResponse, SetupError>> {
        Box::pin(async move {
            let _call = self.calls.try_acquire().map_err(|_| SetupError::Busy)?;
            let effective = self.surveyor.runtime.current().await;
            let mut groups = Vec::new();
            let mut findings = Findings::default();
            for protocol in [Protocol::Mysql, Protocol::Pgsql] {
                let tables = Tables::new(&in_force, protocol);
                let monitor = self.stored_monitor(tables);
                let executor = self.stored_executor(tables);
                for mut group in Group::all(tables, &effective, &monitor, executor.as_ref()) {
                    group.needs_no_monitor =
                        group.kind == Kind::Hostgroup && tables.names_no_monitor();
                    group.add_users(tables, &mut findings);
                    group.splits = Some(traffic::splits(tables, &group));
                    groups.push(group);
                }
                tables.check_conflicts(&mut findings);
            }
            self.omit_following_sides(&mut groups, &mut findings).await;
            group::cap_servers(&mut groups, &mut findings);
            if groups.is_empty() {
                findings.add(
                    Finding::error(Check::Configuration, "the cluster has no servers").action(
                        "Run: quorumsql ctl setup --pgsql HOST,HOST --user NAME (or --mysql).",
                    ),
                );
            }
            let domains = &effective.committed.domains;
            let rehearsals = join_all(domains.iter().map(|one| self.operator.rehearsed(one)));
            let (survey, rehearsals) = tokio::join!(self.surveyor.ask_all(groups), rehearsals);
            for (domain, problems) in domains.iter().zip(rehearsals) {
                promotion::add_rehearsal(domain.id, problems, &mut findings);
                if let Some(risk) = self.operator.failover.missing_confirmation(domain) {
                    let message = format!("{}: {risk}", domain.id);
                    findings
                        .add(Finding::warning(Check::Replication, message).of(domain.id.protocol));
                }
            }
            let judged = judge(&survey, Severity::Error, &mut findings);
            let config = self.surveyor.dataplane.config();
            let mut topologies = Vec::new();
            let mut targets = Vec::new();
            for (index, (layout, topology)) in judged.into_iter().enumerate() {
                let group = &survey.groups[index];
                let states = survey.states(index);
                let tables = Tables::new(&in_force, group.protocol);
                tls::check(group, |server| survey.has_tls(index, server), &mut findings);
                split::check(tables, group, &layout, &mut findings);
                storage::check(tables, group, &layout, &mut findings);
                capacity::check(tables, group, &states, survey.nodes(), &mut findings);
                long_reads::check(tables, group, &layout, &states, &mut findings);
                versions::check(group, &states, &mut findings);
                weak_commits::check(&config, &survey, index, &layout, &mut findings);
                if promotion::managed_row(tables, group).is_some() {
                    for sign in managers::signs(tables, &survey, index, Severity::Warning) {
                        findings.add(sign);
                    }
                }
                targets.extend(Target::new(tables, &effective, &survey, index, &layout));
                topologies.push(topology);
            }
            stored_code::check(&self.surveyor, targets, &mut findings).await;
            for protocol in [Protocol::Mysql, Protocol::Pgsql] {
                let tables = Tables::new(&in_force, protocol);
                let router = self.surveyor.router(protocol);
                routing::check(tables, router, &survey, &mut findings).await;
                traffic::report(&survey, protocol, &mut findings);
            }
            Ok(CheckResponse {
                nodes: survey.names(),
                topologies,
                sql: findings.sql(),
                pg_hba: findings.pg_hba(),
                findings: findings.into_messages(),
                ..CheckResponse::default()
            })
        })
    }

    /// `ctl setup`: checks the servers and accounts in `request`, and plans the changes to
    /// `in_force`. There is no plan if the writer of a new domain is unknown.
    ///
    /// # Errors
    /// The request is invalid, or too many calls are running.
    pub fn plan<'a>(
        &'a self,
        request: &'a SetupRequest,
        in_force: Document,
    ) -> BoxFuture<'a, Result<(SetupResponse, Option<Plan>), SetupError>> {
        Box::pin(async move {
            let wish = Wish::parse(request)?;
            if wish.dba.is_some() && self.surveyor.consensus.identity().is_drill() {
                return Err(SetupError::Invalid(
                    "this cluster is a drill, which creates no account".into(),
                ));
            }
            let _call = self.calls.try_acquire().map_err(|_| SetupError::Busy)?;
            let tables = Tables::new(&in_force, wish.protocol);
            if wish.password.is_none() && tables.user(&wish.user).is_none() {
                let response = SetupResponse {
                    needs_password: true,
                    ..SetupResponse::default()
                };
                return Ok((response, None));
            }
            let mut findings = Findings::default();
            let (survey, monitor_account) = self
                .prepare(&wish, tables, request.dry_run, &mut findings)
                .await?;
            // A node that is down must not prevent adding a user, so silence is only a warning.
            let (layout, mut topology) =
                judge(&survey, Severity::Warning, &mut findings).swap_remove(0);
            let group = &survey.groups[0];
            empty::add_to_topology(group, &mut topology);
            let mut response = SetupResponse {
                nodes: survey.names(),
                topologies: vec![topology],
                monitor_account,
                ..SetupResponse::default()
            };
            let mut planned = planner::plan(tables, &wish, &survey, &layout, &mut findings);
            let hosts = planned
                .as_mut()
                .filter(|_| wish.managed)
                .map(|planned| self.plan_hosts(tables, planned, &survey, &layout, &mut findings));
            if let Some(planned) = &planned {
                let tables = Tables::new(planned, wish.protocol);
                let router = self.surveyor.router(wish.protocol);
                routing::check(tables, router, &survey, &mut findings).await;
                long_reads::check(tables, group, &layout, &survey.states(0), &mut findings);
                let effective = self.surveyor.runtime.effective();
                let target = Target::new(tables, &effective, &survey, 0, &layout);
                stored_code::check(&self.surveyor, Vec::from_iter(target), &mut findings).await;
            }
            let plan = planned.map(|planned| {
                let tables = Tables::new(&planned, wish.protocol);
                tables.check_conflicts(&mut findings);
                let config = self.surveyor.dataplane.config();
                weak_commits::check(&config, &survey, 0, &layout, &mut findings);
                split::check_user(tables, &layout, &wish.user, &mut findings);
                storage::check(tables, group, &layout, &mut findings);
                capacity::check(
                    tables,
                    group,
                    &survey.states(0),
                    survey.nodes(),
                    &mut findings,
                );
                response.failover = promotion::describe(tables, group, &layout);
                response.reads = split::describe(tables, &wish.user, &layout);
                endpoints::describe(&mut response, tables, &wish, &survey, &mut findings);
                let trial = Trial::new(&survey, &layout, wish.client(tables, &survey));
                let is_managed = |document| {
                    promotion::managed_row(Tables::new(document, wish.protocol), group).is_some()
                };
                empty::report(tables, &survey, self.authority.as_deref(), &mut findings);
                let handover = Handover::new(&survey).filter(|_| is_managed(&planned));
                let has_new_servers = !is_managed(&in_force) || !group.empty.is_empty();
                if let Some(handover) = handover.as_ref().filter(|_| has_new_servers) {
                    handover.remind_of_pg_hba(&mut findings);
                }
                // While all other hosts are empty, no replica can be handed over.
                let is_awaited = wish.managed && layout.has_replicas() && !findings.has_errors();
                Plan {
                    handover: handover.filter(|_| is_awaited),
                    reported_conflicts: tables.conflicts_as_warnings(),
                    trial: trial.filter(|_| split::moves_reads(tables, &wish.user, &layout)),
                    document: planner::difference(&in_force, planned),
                }
            });
            response.blocked = plan.is_none() || findings.has_errors() && !request.force;
            (response.sql, response.pg_hba) = (findings.sql(), findings.pg_hba());
            if let Some(hosts) = hosts {
                response.scripts = scripts::write(hosts, &findings);
            }
            response.findings = findings.into_messages();
            Ok((response, plan))
        })
    }

    /// The servers that get a script. The plan that hands them over also adds the account of the
    /// service for database hosts, and each script then ends with the service's installation.
    fn plan_hosts(
        &self,
        in_force: Tables<'_>,
        planned: &mut Document,
        survey: &Survey,
        layout: &Layout,
        findings: &mut Findings,
    ) -> Vec<scripts::Host> {
        let group = &survey.groups[0];
        let is_managed = |tables| promotion::managed_row(tables, group).is_some();
        let hands_over = !is_managed(in_force) && is_managed(Tables::new(planned, group.protocol));
        // One account serves the hosts of both protocols.
        let password = self
            .generated_password("service", Protocol::Pgsql, service::ACCOUNT)
            .filter(|password| hands_over && service::add_account(planned, password));
        let planned = Tables::new(planned, group.protocol);
        let is_remote = group.servers.iter().any(|server| !server.is_loopback());
        if let Some(finding) = service::unreachable(survey, hands_over && is_remote) {
            findings.add(finding);
        }
        let host = |(index, server): (usize, &group::Server)| {
            let command = service::command(planned, survey, server, self.authority.as_deref());
            scripts::Host {
                server: server.to_string(),
                is_primary: layout.writer == Some(index),
                service: if hands_over {
                    let agent = service::steps(&command, password.as_deref());
                    [service::password_file_step(group), agent].concat()
                } else {
                    Vec::new()
                },
            }
        };
        group.servers.iter().enumerate().map(host).collect()
    }

    /// Reads through this node once the plan is committed, and says which server has answered.
    pub fn try_read(&self, trial: Trial) -> BoxFuture<'_, String> {
        Box::pin(async move {
            let _call = self.calls.acquire().await;
            self.surveyor.runtime.current().await;
            let dataplane = self.surveyor.dataplane.clone();
            let outcome = quorumsql_tasks::spawn_blocking(|| trial.run(dataplane)).await;
            outcome.unwrap_or_else(|error| format!("No read was tried: {error}."))
        })
    }

    /// Surveys the servers of `wish`, and again after it has created the monitor's account or
    /// adopted hostgroups. Also returns the sentence about that account.
    async fn prepare(
        &self,
        wish: &Wish,
        tables: Tables<'_>,
        is_dry_run: bool,
        findings: &mut Findings,
    ) -> Result<(Survey, String), SetupError> {
        let effective = self.surveyor.runtime.current().await;
        let stored = self.stored_monitor(tables);
        let executor = self.stored_executor(tables);
        let mut configured = Group::all(tables, &effective, &stored, executor.as_ref());
        self.omit_following_sides(&mut configured, findings).await;
        let (mut group, others) = wish.group(tables, configured, &stored)?;
        if wish.managed {
            group.executor = Some(self.wished_executor(wish, tables)?);
        }
        let layout = |survey: &Survey| {
            replication::judge(
                &survey.groups[0],
                &survey.states(0),
                &mut Findings::default(),
            )
        };
        let mut survey = self.settle(group.clone(), &others, tables, findings).await;
        empty::set_apart(wish, &mut group, &mut survey).await;
        let is_tls_lacking = wish.requires_tls && report_plain_servers(&survey, findings);
        let mut created = String::new();
        if let Some(dba) = wish
            .dba
            .as_ref()
            .filter(|_| survey.lacks_monitor() && !is_tls_lacking)
        {
            let creation =
                Creation::new(&survey.groups[0], layout(&survey).writer, dba, &effective);
            let dataplane = self.surveyor.dataplane.clone();
            let outcome =
                quorumsql_tasks::spawn_blocking(move || creation?.run(&dataplane, is_dry_run));
            match outcome.await.unwrap_or(Err(Failure::Unknown)) {
                Ok(sentence) => created = sentence,
                Err(why) => {
                    let message =
                        format!("{} could not create the monitor's account: {why}", dba.0);
                    findings.add(Finding::error(Check::Login, message).of(wish.protocol));
                }
            }
        }
        if !created.is_empty() && !is_dry_run {
            survey = self.settle(group.clone(), &others, tables, findings).await;
        }
        if let Some(adopted) = adoption::adopt(tables, &group, &layout(&survey), wish.home(tables))
        {
            survey = self.settle(adopted, &others, tables, findings).await;
        }
        Ok((survey, created))
    }

    /// Surveys `group` with the monitor's working password, or else with the generated password
    /// that the operator will be told to set. The survey's first group is `group`.
    async fn settle(
        &self,
        group: Group,
        others: &[Group],
        tables: Tables<'_>,
        findings: &mut Findings,
    ) -> Survey {
        let stored = self.stored_monitor(tables);
        let stored_executor = self.stored_executor(tables);
        let mut others = others.to_vec();
        others.retain(|other| {
            other.kind != Kind::Hostgroup
                || !other
                    .servers
                    .iter()
                    .all(|server| group.servers.iter().any(|it| it.is(server)))
        });
        let monitor = group.monitor.clone();
        let is_changed = (&monitor.name, &monitor.password) != (&stored.name, &stored.password);
        let may_generate = monitor.origin == Origin::Stored
            && monitor.password_ref.is_empty()
            && (is_changed || monitor.password == group::DEFAULT_MONITOR_PASSWORD)
            && others.is_empty();
        let new_executor = (group.executor.clone())
            .filter(|new| stored_executor.is_none_or(|old| old.password != new.password));
        let mut groups = vec![group];
        // All servers of a protocol share the monitor's and the executor's account, so a changed
        // account must work on all servers.
        let others = (others.into_iter())
            .map(|other| other.for_accounts(&monitor, new_executor.as_ref()))
            .filter(|other| is_changed || other.executor.is_some());
        groups.extend(others);
        group::cap_servers(&mut groups, findings);
        let survey = self.surveyor.ask_preferring_tls(groups.clone()).await;
        let generated = self.generated_password("monitor", groups[0].protocol, &monitor.name);
        match generated.filter(|_| may_generate && survey.lacks_monitor()) {
            None => survey,
            Some(password) => {
                (groups[0].monitor.password, groups[0].monitor.origin) =
                    (password, Origin::Generated);
                self.surveyor.ask_preferring_tls(groups).await
            }
        }
    }

    fn stored_monitor(&self, tables: Tables<'_>) -> Account {
        let mut account = self.stored(tables, "monitor", tables.variable("monitor_dbname"));
        if account.name.is_empty() {
            account.name = MONITOR.into();
        }
        account
    }

    fn stored_executor(&self, tables: Tables<'_>) -> Option<Account> {
        Some(self.stored(tables, "executor", promotion::DATABASE)).filter(|it| !it.name.is_empty())
    }

    /// The executor's account for `--managed`, with the given, the stored or a generated password.
    fn wished_executor(&self, wish: &Wish, tables: Tables<'_>) -> Result<Account, SetupError> {
        let variable = format!("{}-executor_username", tables::prefix(wish.protocol));
        if !tables.document.variables.contains_key(&variable) {
            let message =
                "--managed needs the newest feature level: see quorumsql ctl upgrade status";
            return Err(SetupError::Invalid(message.into()));
        }
        let mut account = self.stored(tables, "executor", promotion::DATABASE);
        if account.name.is_empty() {
            account.name = EXECUTOR.into();
        }
        if let Some(password) = &wish.executor_password {
            (account.password, account.origin) = (password.clone(), Origin::Given);
        } else if account.password.is_empty() {
            let generated = self.generated_password("executor", wish.protocol, &account.name);
            account.password = generated.ok_or_else(|| {
                SetupError::Invalid(
                    "give the failover user's password: --executor-password-file".into(),
                )
            })?;
            account.origin = Origin::Generated;
        }
        Ok(account)
    }

    /// The account in the variables `*-PURPOSE_username` and `*-PURPOSE_password`.
    fn stored(&self, tables: Tables<'_>, purpose: &str, database: &str) -> Account {
        let name = tables.variable(&format!("{purpose}_username"));
        let password = tables.variable(&format!("{purpose}_password"));
        let generated = self.generated_password(purpose, tables.protocol, name);
        Account {
            name: name.into(),
            password: password.into(),
            password_ref: tables.variable(&format!("{purpose}_password_ref")).into(),
            database: database.into(),
            origin: if generated.as_deref() == Some(password) {
                Origin::Generated
            } else {
                Origin::Stored
            },
        }
    }

    /// Derives the password of the monitor or the executor from the cluster's secret. A second run
    /// through any node thus knows the password in the first run's SQL, although nothing was
    /// stored.
    fn generated_password(&self, purpose: &str, protocol: Protocol, name: &str) -> Option<String> {
        let secret = self.surveyor.consensus.login_secret()?;
        // Replicas log in as the executor, and MySQL's take a password of at most 32 bytes.
        let is_for_mysql_replicas = purpose == "executor" && protocol == Protocol::Mysql;
        let bytes = if is_for_mysql_replicas { 14 } else { 16 };
        let protocol = tables::prefix(protocol);
        let hash = Sha256::digest(format!("{purpose} password\0{protocol}\0{name}\0{secret}"));
        // The prefix satisfies policies that demand both cases and a special character.
        Some(format!("Qs-{}", HEXLOWER.encode(&hash[..bytes])))
    }
}

/// Reports the servers of the first group that were reached without TLS. Returns whether there are
/// any.
fn report_plain_servers(survey: &Survey, findings: &mut Findings) -> bool {
    let group = &survey.groups[0];
    let plain: Vec<_> = (0..group.servers.len())
        .filter(|it| survey.has_tls(0, *it) == Some(false))
        .collect();
    for index in &plain {
        let finding = Finding::error(Check::Connection, "TLS is required, but the connection has none")
            .action("Check the server's TLS, use_ssl in its row, and *-ssl_p2s_mode (docs/configure/tls.md).");
        findings.add(finding.of(group.protocol).at(&group.servers[*index]));
    }
    !plain.is_empty()
}

/// Adds the survey's results to `findings`. A member that did not answer is a finding of severity
/// `silence`.
fn judge(survey: &Survey, silence: Severity, findings: &mut Findings) -> Vec<(Layout, Topology)> {
    for (name, why) in &survey.silent {
        let message = format!("nothing was checked from node {name}: {why}");
        findings.add(
            Finding::new(silence, Check::Node, message)
                .action("See quorumsql ctl status, and run quorumsql ctl doctor when it is back."),
        );
    }
    let judge_group = |(index, group)| {
        let layout = replication::judge(group, &survey.states(index), findings);
        logins::judge(group, &layout, &survey.visits(index), findings);
        let topology = layout.message(group, |server| survey.has_tls(index, server) == Some(true));
        (layout, topology)
    };
    survey.groups.iter().enumerate().map(judge_group).collect()
}
