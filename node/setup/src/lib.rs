//! The node's part of `ctl setup` and `ctl doctor` (docs/configure/setup.md).
//!
//! ```text
//! request, tables ─► Group ─► survey ─► each member: visit ─► Answer
//!                                                               ├─► logins, replication ─► findings
//!                                                               └─► plan ─► Document, endpoints
//! ```
//! Only `survey` and `visit` do I/O. `visit` logs in and reads, and never changes a server. The
//! caller commits the plan.
#![forbid(unsafe_code)]

mod answer;
mod endpoints;
mod findings;
mod group;
mod logins;
mod plan;
mod replication;
mod request;
mod split;
mod statements;
mod survey;
mod tables;
mod visit;

use std::sync::Arc;

use quorumsql_config::Protocol;
use quorumsql_dataplane::DataPlane;
use quorumsql_documents::Document;
use quorumsql_host::config::ListenSection;
use quorumsql_proto::admin::{CheckResponse, SetupRequest, SetupResponse, Topology};
use quorumsql_raft::Consensus;
use quorumsql_runtime::Runtime;
use quorumsql_stats::Statistics;
use sha2::{Digest as _, Sha256};
use tokio::sync::Semaphore;

use self::findings::{Check, Finding, Findings, Severity};
use self::group::{Account, Group, Origin};
use self::replication::Layout;
pub use self::request::SetupError;
use self::request::Wish;
use self::survey::{Survey, Surveyor};
use self::tables::Tables;

/// Calls that a node works on at once.
const MAX_CALLS: usize = 4;

/// Checks servers and accounts from every member, and plans their configuration.
pub struct Checker {
    surveyor: Arc<Surveyor>,
    calls: Semaphore,
}

impl Checker {
    /// Answers the other members from now on.
    pub fn start(
        consensus: Consensus,
        runtime: Arc<Runtime>,
        dataplane: DataPlane,
        listen: ListenSection,
        statistics: &Statistics,
    ) -> Arc<Self> {
        let surveyor = Arc::new(Surveyor {
            consensus,
            runtime,
            dataplane,
            listen,
        });
        let weak = Arc::downgrade(&surveyor);
        let _ = statistics.setup.set(Box::new(move |question| {
            weak.upgrade().ok_or("it is stopping")?.answer(question)
        }));
        Arc::new(Self {
            surveyor,
            calls: Semaphore::new(MAX_CALLS),
        })
    }

    /// `ctl doctor`: checks the servers and users of `in_force`.
    ///
    /// # Errors
    /// Too many calls are running.
    pub async fn check(&self, in_force: Document) -> Result<CheckResponse, SetupError> {
        let _call = self.calls.try_acquire().map_err(|_| SetupError::Busy)?;
        let effective = self.surveyor.runtime.current().await;
        let (mut groups, mut findings) = (Vec::new(), Findings::default());
        for protocol in [Protocol::Mysql, Protocol::Pgsql] {
            let tables = Tables::new(&in_force, protocol);
            let monitor = self.stored_monitor(tables);
            for mut group in Group::all(tables, &effective, &monitor) {
                group.add_users(tables, &mut findings);
                split::check(tables, &group, &mut findings);
                groups.push(group);
            }
            tables.check(&mut findings);
        }
        group::cap_servers(&mut groups, &mut findings);
        if groups.is_empty() {
            findings.add(
                Finding::error(Check::Configuration, "the cluster has no servers")
                    .action("Run: quorumsql ctl setup --pgsql HOST,HOST --user NAME (or --mysql)."),
            );
        }
        let survey = self.surveyor.ask_all(groups).await;
        let topologies = judge(&survey, Severity::Error, &mut findings)
            .into_iter()
            .map(|(_, topology)| topology)
            .collect();
        Ok(CheckResponse {
            nodes: survey.names(),
            topologies,
            sql: findings.sql(),
            pg_hba: findings.pg_hba(),
            findings: findings.into_messages(),
            warnings: Vec::new(),
        })
    }

    /// `ctl setup`: checks what `request` names, and returns the tables and variables of
    /// `in_force` that must change. There is no plan if the writer of a new domain is unknown.
    ///
    /// # Errors
    /// The request is invalid, or too many calls are running.
    pub async fn plan(
        &self,
        request: &SetupRequest,
        in_force: Document,
    ) -> Result<(SetupResponse, Option<Document>), SetupError> {
        let wish = Wish::parse(request)?;
        let _call = self.calls.try_acquire().map_err(|_| SetupError::Busy)?;
        let tables = Tables::new(&in_force, wish.protocol);
        if wish.password.is_none() && tables.user(&wish.user).is_none() {
            let response = SetupResponse {
                needs_password: true,
                ..SetupResponse::default()
            };
            return Ok((response, None));
        }
        let effective = self.surveyor.runtime.current().await;
        let stored = self.stored_monitor(tables);
        let mut findings = Findings::default();
        let (group, others) =
            wish.group(tables, Group::all(tables, &effective, &stored), &stored)?;
        let survey = self.settle(group, others, &stored, &mut findings).await;
        // One node that is down must not keep a user from being added.
        let (layout, topology) = judge(&survey, Severity::Warning, &mut findings).swap_remove(0);
        let group = &survey.groups[0];
        let mut response = SetupResponse {
            nodes: survey.names(),
            topologies: vec![topology],
            ..SetupResponse::default()
        };
        let plan = plan::plan(tables, &wish, group, &layout, &mut findings).map(|planned| {
            let tables = Tables::new(&planned, wish.protocol);
            tables.check_monitor(&mut findings);
            split::check_user(tables, group, &wish.user, &mut findings);
            if split::rule(tables, &wish.user).is_some() {
                split::check_positions(group, &layout, &survey.states(0), &mut findings);
            }
            response.reads = split::describe(tables, &wish.user, &layout);
            endpoints::describe(&mut response, tables, &wish, &survey, &mut findings);
            plan::difference(&in_force, planned)
        });
        response.blocked = plan.is_none() || findings.has_errors() && !request.force;
        (response.sql, response.pg_hba) = (findings.sql(), findings.pg_hba());
        response.findings = findings.into_messages();
        Ok((response, plan))
    }

    /// Surveys `group` with the monitor's password that works, or else with the one that the
    /// operator will be told to set. The survey's first group is `group`.
    async fn settle(
        &self,
        group: Group,
        others: Vec<Group>,
        stored: &Account,
        findings: &mut Findings,
    ) -> Survey {
        let monitor = group.monitor.clone();
        let is_changed = (&monitor.name, &monitor.password) != (&stored.name, &stored.password);
        let may_generate = monitor.origin == Origin::Stored
            && (is_changed || monitor.password == group::DEFAULT_MONITOR_PASSWORD)
            && others.is_empty();
        let mut groups = vec![group];
        // All servers of a protocol share the monitor's account, so another one must work on all.
        if is_changed {
            groups.extend(others.into_iter().map(|other| other.for_monitor(&monitor)));
        }
        group::cap_servers(&mut groups, findings);
        let survey = self.surveyor.ask_preferring_tls(groups.clone()).await;
        let generated = self.generated_password(groups[0].protocol, &monitor.name);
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
        let name = tables.variable("monitor_username");
        let password = tables.variable("monitor_password");
        let generated = self.generated_password(tables.protocol, name);
        Account {
            name: name.into(),
            password: password.into(),
            database: tables.variable("monitor_dbname").into(),
            origin: if generated.as_deref() == Some(password) {
                Origin::Generated
            } else {
                Origin::Stored
            },
        }
    }

    /// Derives a monitor's password from the cluster's secret. A second run, through any node,
    /// thus knows the password in the first run's SQL although nothing was stored.
    fn generated_password(&self, protocol: Protocol, name: &str) -> Option<String> {
        let secret = self.surveyor.consensus.login_secret()?;
        let protocol = tables::prefix(protocol);
        let hash = Sha256::digest(format!("monitor password\0{protocol}\0{name}\0{secret}"));
        // The prefix satisfies policies that demand both cases and a special character.
        Some(format!("Qs-{}", statements::hex(&hash[..16])))
    }
}

/// Adds what the survey shows to `findings`. A member that gave no answer has severity `silence`.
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
        let topology = layout.message(group);
        (layout, topology)
    };
    survey.groups.iter().enumerate().map(judge_group).collect()
}
