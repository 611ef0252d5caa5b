//! Gathers the facts for the scripts of a major upgrade, on the leader.

use quorumsql_cutover::checks::{GRANTS_SQL, LIMIT_SQL, PASSWORDS_SQL, SiteDatabase};
use quorumsql_proto::admin::{KeylessTable, UpgradeDatabase, UpgradeFacts, UpgradeSetting};
use quorumsql_topology::DomainId;
use quorumsql_topology::cutover::{Cause, Failure};

use super::checks::examine;
use super::cutover::row;
use crate::command::CommandError;
use crate::holder::Holder;
use crate::turn::CommitError;

/// The answer to `DescribeUpgrade`.
pub(super) async fn facts(holder: &Holder, id: DomainId) -> Result<UpgradeFacts, CommandError> {
    let view = holder.view(id).ok_or(CommitError::NoDomain)?;
    if view.state.cutover.is_some() {
        return Err(Failure::new(Cause::Setup, "a cutover is under way").into());
    }
    let examined = examine(holder, &view).await?;
    let findings = examined.findings.into_iter().map(row).collect();
    let Some(site) = examined.site else {
        return Ok(UpgradeFacts {
            findings,
            ..UpgradeFacts::default()
        });
    };
    let members = view.domain.members.iter().map(|member| &member.address);
    let standbys = members.filter(|server| **server != site.writer);
    let effective = holder.effective();
    let mut rows = effective.committed.side(id.protocol).servers.rows.iter();
    let settings = site.settings.into_iter();
    Ok(UpgradeFacts {
        findings,
        warnings: Vec::new(),
        writer_hostgroup: id.writer.0,
        reader_hostgroup: view.domain.reader.0,
        primary: site.writer.to_string(),
        standbys: standbys.map(ToString::to_string).collect(),
        system_identifier: view.state.identity.clone().ok_or_else(|| {
            Failure::new(
                Cause::Setup,
                "the domain's system identifier is not known yet",
            )
        })?,
        major_version: site.major,
        executor: site.executor,
        use_ssl: rows.any(|row| row.use_ssl && view.domain.member(&row.address).is_some()),
        replication_options: view.domain.policy.replication_options.clone(),
        databases: site.databases.into_iter().map(database).collect(),
        settings: (settings.map(|(name, value)| UpgradeSetting { name, value })).collect(),
        grants_sql: GRANTS_SQL.into(),
        limit_sql: [LIMIT_SQL, PASSWORDS_SQL].concat(),
    })
}

fn database(database: SiteDatabase) -> UpgradeDatabase {
    let tables = database.keyless.into_iter().map(|keyless| KeylessTable {
        table: keyless.table,
        identity: keyless.identity,
        former_identity: keyless.former,
    });
    UpgradeDatabase {
        name: database.name,
        owners: database.owners,
        keyless_tables: tables.collect(),
        runs_as_owner: database.runs_as_owner,
    }
}
