//! `ctl doctor`: surveys all configured servers, and runs every check.

use futures::future::join_all;
use quorumsql_config::Protocol;
use quorumsql_documents::Document;
use quorumsql_proto::admin::CheckResponse;
use quorumsql_runtime::Effective;
use quorumsql_tasks::BoxFuture;

use crate::checker::Checker;
use crate::checks::findings::{Build as _, Check, Finding, Findings, Severity};
use crate::checks::{
    capacity, conflicts, coverage, groups, long_reads, managers, promotion, routing, split,
    storage, stored_code, tls, traffic, versions, weak_commits,
};
use crate::facts::group::{Group, Kind};
use crate::facts::stored_code::Target;
use crate::facts::tables::Tables;
use crate::facts::traffic::splits;
use crate::plan::request::SetupError;

impl Checker {
    /// `ctl doctor`: checks the servers and users of `in_force`.
    ///
    /// # Errors
    /// Too many calls are running.
    pub fn check(&self, in_force: Document) -> BoxFuture<'_, Result<CheckResponse, SetupError>> {
        Box::pin(async move {
            let _call = self.calls.try_acquire().map_err(|_| SetupError::Busy)?;
            let effective = self.surveyor.runtime.current().await;
            let mut findings = Findings::default();
            let groups = self.groups(&in_force, &effective, &mut findings).await;
            let domains = &effective.committed.domains;
            let rehearsals = join_all(domains.iter().map(|domain| self.operator.rehearsed(domain)));
            let failover = &self.operator.failover;
            let risks =
                join_all((domains.iter()).map(|domain| failover.missing_confirmation(domain)));
            let (survey, rehearsals, risks) =
                tokio::join!(self.surveyor.ask_all(groups), rehearsals, risks);
            for ((domain, problems), risk) in domains.iter().zip(rehearsals).zip(risks) {
                promotion::add_rehearsal(domain.id, problems, &mut findings);
                if let Some(risk) = risk {
                    let message = format!("{}: {risk}", domain.id);
                    findings
                        .add(Finding::warning(Check::Replication, message).of(domain.id.protocol));
                }
            }
            let judged = groups::judge(&survey, Severity::Error, &mut findings);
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
                if group.managed_row(tables).is_some() {
                    for sign in managers::signs(tables, &survey, index, Severity::Warning) {
                        findings.add(sign);
                    }
                }
                targets.extend(Target::new(
                    tables,
                    &effective,
                    &survey,
                    index,
                    layout.writer,
                ));
                topologies.push(topology);
            }
            stored_code::check(&self.surveyor.dataplane, targets, &mut findings).await;
            for protocol in [Protocol::Mysql, Protocol::Pgsql] {
                let tables = Tables::new(&in_force, protocol);
                let router = self.surveyor.router(protocol);
                routing::check(tables, router, &survey, &mut findings).await;
                traffic::check(&survey, protocol, &mut findings);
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

    /// The groups of both protocols to survey, with their users and splits.
    async fn groups(
        &self,
        in_force: &Document,
        effective: &Effective,
        findings: &mut Findings,
    ) -> Vec<Group> {
        let mut groups = Vec::new();
        for protocol in [Protocol::Mysql, Protocol::Pgsql] {
            let tables = Tables::new(in_force, protocol);
            let monitor = self.accounts(tables).monitor();
            let executor = self.accounts(tables).executor();
            for mut group in Group::all(tables, effective, &monitor, executor.as_ref()) {
                group.needs_no_monitor = group.kind == Kind::Hostgroup && tables.names_no_monitor();
                coverage::add_users(&mut group, tables, findings);
                group.splits = Some(splits(tables, &group));
                groups.push(group);
            }
            conflicts::check(tables, findings);
        }
        coverage::omit_following_sides(&self.operator, &mut groups, findings).await;
        coverage::cap_servers(&mut groups, findings);
        if groups.is_empty() {
            findings.add(
                Finding::error(Check::Configuration, "the cluster has no servers")
                    .action("Run: quorumsql ctl setup --pgsql HOST,HOST --user NAME (or --mysql)."),
            );
        }
        groups
    }
}
