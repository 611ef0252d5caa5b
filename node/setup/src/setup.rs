//! `ctl setup`: surveys the servers of a request, plans their configuration, and checks the plan.

use quorumsql_config::Protocol;
use quorumsql_documents::Document;
use quorumsql_proto::admin::{SetupRequest, SetupResponse};
use quorumsql_tasks::BoxFuture;

use crate::checker::Checker;
use crate::checks::findings::{Build as _, Check, Finding, Findings, Severity};
use crate::checks::replication::{self, Layout};
use crate::checks::{
    capacity, conflicts, coverage, groups, long_reads, routing, split, storage, stored_code, tls,
    weak_commits,
};
use crate::facts::account::Origin;
use crate::facts::group::{Group, Kind, Server};
use crate::facts::stored_code::Target;
use crate::facts::survey::Survey;
use crate::facts::surveyor::Surveyor;
use crate::facts::tables::{DEFAULT_MONITOR_PASSWORD, Tables};
use crate::plan::handover::Handover;
use crate::plan::monitor_account::{Creation, Failure};
use crate::plan::request::{Request, SetupError};
use crate::plan::split::moves_reads;
use crate::plan::trial::Trial;
use crate::plan::{adoption, empty, endpoints, planner, scripts, service, summary};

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

impl Plan {
    /// Finds the changes from `in_force` to `planned`, and the steps that follow their commit. All
    /// checks must have run, because an error cancels the wait for the handover.
    fn new(
        in_force: Tables<'_>,
        planned: Document,
        request: &Request,
        survey: &Survey,
        layout: &Layout,
        findings: &mut Findings,
    ) -> Self {
        let group = &survey.groups[0];
        let after = Tables::new(&planned, request.protocol);
        let handover = Handover::new(survey).filter(|_| group.managed_row(after).is_some());
        let has_new_servers = group.managed_row(in_force).is_none() || !group.empty.is_empty();
        if has_new_servers && let Some(handover) = &handover {
            handover.remind_of_pg_hba(findings);
        }
        // While all other hosts are empty, no replica can be handed over.
        let is_awaited = request.managed && layout.has_replicas() && !findings.has_errors();
        let trial = Trial::new(survey, layout, request.client(after, survey));
        Self {
            handover: handover.filter(|_| is_awaited),
            reported_conflicts: conflicts::as_warnings(after),
            trial: trial.filter(|_| moves_reads(after, &request.user, layout)),
            document: planner::difference(in_force.document, planned),
        }
    }
}

impl Checker {
    /// `ctl setup`: checks the servers and accounts in `message`, and plans the changes to
    /// `in_force`. There is no plan if the writer of a new domain is unknown.
    ///
    /// # Errors
    /// The request is invalid, or too many calls are running.
    pub fn plan<'a>(
        &'a self,
        message: &'a SetupRequest,
        in_force: Document,
    ) -> BoxFuture<'a, Result<(SetupResponse, Option<Plan>), SetupError>> {
        Box::pin(async move {
            let request = Request::parse(message)?;
            if request.dba.is_some() && self.surveyor.consensus.identity().is_drill() {
                return Err(SetupError::Invalid(
                    "this cluster is a drill, which creates no account".into(),
                ));
            }
            let _call = self.calls.try_acquire().map_err(|_| SetupError::Busy)?;
            let tables = Tables::new(&in_force, request.protocol);
            if request.password.is_none() && tables.user(&request.user).is_none() {
                let response = SetupResponse {
                    needs_password: true,
                    ..SetupResponse::default()
                };
                return Ok((response, None));
            }
            let mut findings = Findings::default();
            let (survey, monitor_account) = self.prepare(&request, tables, &mut findings).await?;
            // A node that is down must not prevent adding a user, so silence is only a warning.
            let (layout, mut topology) =
                groups::judge(&survey, Severity::Warning, &mut findings).swap_remove(0);
            let group = &survey.groups[0];
            empty::add_to_topology(group, &mut topology);
            let mut response = SetupResponse {
                nodes: survey.names(),
                topologies: vec![topology],
                monitor_account,
                ..SetupResponse::default()
            };
            let mut hosts = Vec::new();
            let mut plan = None;
            if let Some(mut planned) =
                planner::plan(tables, &request, &survey, &layout, &mut findings)
            {
                if request.managed {
                    hosts = self.plan_hosts(tables, &mut planned, &survey, &layout, &mut findings);
                }
                let after = Tables::new(&planned, request.protocol);
                self.check_plan(after, &request, &survey, &layout, &mut findings)
                    .await;
                response.failover = summary::failover(after, group, &layout);
                response.reads = summary::reads(after, &request.user, &layout);
                endpoints::describe(&mut response, after, &request, &survey, &mut findings);
                empty::report(after, &survey, self.authority.as_deref(), &mut findings);
                plan = Some(Plan::new(
                    tables,
                    planned,
                    &request,
                    &survey,
                    &layout,
                    &mut findings,
                ));
            }
            response.blocked = plan.is_none() || findings.has_errors() && !message.force;
            response.sql = findings.sql();
            response.pg_hba = findings.pg_hba();
            response.scripts = scripts::write(hosts, &findings);
            response.findings = findings.into_messages();
            Ok((response, plan))
        })
    }

    /// Runs the checks that depend on the `planned` tables.
    async fn check_plan(
        &self,
        planned: Tables<'_>,
        request: &Request,
        survey: &Survey,
        layout: &Layout,
        findings: &mut Findings,
    ) {
        let Surveyor {
            dataplane, runtime, ..
        } = &*self.surveyor;
        let group = &survey.groups[0];
        let states = survey.states(0);
        let router = self.surveyor.router(group.protocol);
        routing::check(planned, router, survey, findings).await;
        long_reads::check(planned, group, layout, &states, findings);
        let target = Target::new(planned, &runtime.effective(), survey, 0, layout.writer);
        stored_code::check(dataplane, Vec::from_iter(target), findings).await;
        conflicts::check(planned, findings);
        weak_commits::check(&dataplane.config(), survey, 0, layout, findings);
        split::check_user(planned, layout, &request.user, findings);
        storage::check(planned, group, layout, findings);
        capacity::check(planned, group, &states, survey.nodes(), findings);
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
        let is_managed = |tables| group.managed_row(tables).is_some();
        let hands_over = !is_managed(in_force) && is_managed(Tables::new(planned, group.protocol));
        // One account serves the hosts of both protocols.
        let password = self
            .accounts(in_force)
            .generated_password("service", Protocol::Pgsql, service::ACCOUNT)
            .filter(|password| hands_over && service::add_account(planned, password));
        let planned = Tables::new(planned, group.protocol);
        let is_remote = group.servers.iter().any(|server| !server.is_loopback());
        if let Some(finding) = service::unreachable(survey, hands_over && is_remote) {
            findings.add(finding);
        }
        let host = |(index, server): (usize, &Server)| {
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

    /// Surveys the servers of `request`, and again after it has created the monitor's account or
    /// adopted hostgroups. Also returns the sentence about that account.
    async fn prepare(
        &self,
        request: &Request,
        tables: Tables<'_>,
        findings: &mut Findings,
    ) -> Result<(Survey, String), SetupError> {
        let effective = self.surveyor.runtime.current().await;
        let stored = self.accounts(tables).monitor();
        let executor = self.accounts(tables).executor();
        let mut configured = Group::all(tables, &effective, &stored, executor.as_ref());
        coverage::omit_following_sides(&self.operator, &mut configured, findings).await;
        let (mut group, others) = request.group(tables, configured, &stored)?;
        if request.managed {
            group.executor = Some(request.executor(self.accounts(tables))?);
        }
        let mut survey = self
            .survey_with_monitor(group.clone(), &others, tables, findings)
            .await;
        empty::set_apart(request, &mut group, &mut survey).await;
        let is_tls_lacking = request.requires_tls && tls::report_plain_servers(&survey, findings);
        let mut created = String::new();
        if let Some(dba) = &request.dba
            && survey.lacks_monitor()
            && !is_tls_lacking
        {
            let writer = first_layout(&survey).writer;
            let creation = Creation::new(&survey.groups[0], writer, dba, &effective);
            let dataplane = self.surveyor.dataplane.clone();
            let is_dry_run = request.is_dry_run;
            let outcome =
                quorumsql_tasks::spawn_blocking(move || creation?.run(&dataplane, is_dry_run));
            match outcome.await.unwrap_or(Err(Failure::Unknown)) {
                Ok(sentence) => created = sentence,
                Err(why) => {
                    let message =
                        format!("{} could not create the monitor's account: {why}", dba.user);
                    findings.add(Finding::error(Check::Login, message).of(request.protocol));
                }
            }
        }
        if !created.is_empty() && !request.is_dry_run {
            survey = self
                .survey_with_monitor(group.clone(), &others, tables, findings)
                .await;
        }
        let layout = first_layout(&survey);
        if let Some(adopted) = adoption::adopt(tables, &group, &layout, request.home(tables)) {
            survey = self
                .survey_with_monitor(adopted, &others, tables, findings)
                .await;
        }
        Ok((survey, created))
    }

    /// Surveys `group` with the monitor's working password, or else with the generated password
    /// that the operator will be told to set. The survey's first group is `group`.
    async fn survey_with_monitor(
        &self,
        group: Group,
        others: &[Group],
        tables: Tables<'_>,
        findings: &mut Findings,
    ) -> Survey {
        let stored = self.accounts(tables).monitor();
        let stored_executor = self.accounts(tables).executor();
        let mut others = others.to_vec();
        others.retain(|other| {
            other.kind != Kind::Hostgroup
                || !other
                    .servers
                    .iter()
                    .all(|server| group.servers.iter().any(|own| own.is(server)))
        });
        let monitor = group.monitor.clone();
        let is_changed = (&monitor.name, &monitor.password) != (&stored.name, &stored.password);
        let may_generate = monitor.origin == Origin::Stored
            && monitor.password_ref.is_empty()
            && (is_changed || monitor.password == DEFAULT_MONITOR_PASSWORD)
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
        coverage::cap_servers(&mut groups, findings);
        let survey = self.surveyor.ask_preferring_tls(groups.clone()).await;
        let generated =
            self.accounts(tables)
                .generated_password("monitor", groups[0].protocol, &monitor.name);
        match generated.filter(|_| may_generate && survey.lacks_monitor()) {
            None => survey,
            Some(password) => {
                tracing::debug!("the monitor logs in nowhere, so the generated password is tried");
                groups[0].monitor.password = password;
                groups[0].monitor.origin = Origin::Generated;
                self.surveyor.ask_preferring_tls(groups).await
            }
        }
    }

    /// Waits for the handover once the plan is committed, and adds its failures to `response`.
    pub fn await_handover<'a>(
        &'a self,
        handover: Handover,
        response: &'a mut SetupResponse,
    ) -> BoxFuture<'a, ()> {
        Box::pin(handover.wait(&self.operator, response))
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
}

/// The layout of the survey's first group. Its findings are dropped, because only those of the last
/// survey count.
fn first_layout(survey: &Survey) -> Layout {
    replication::judge(
        &survey.groups[0],
        &survey.states(0),
        &mut Findings::default(),
    )
}
