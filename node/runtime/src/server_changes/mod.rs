//! Compares a change of the module `… SERVERS` with the committed roles. Pure.
//!
//! Rows say where a server once was, and roles say where it is. So every change of the rows, whatever
//! its source, must leave a domain's writer hostgroup with the serving primary and no former one.

#[cfg(test)]
mod tests;

use std::collections::HashMap;

use quorumsql_config::{HostgroupId, Protocol, ServerAddress, ServerStatus};
use quorumsql_store::command::{ModuleChange, TableRows};
use quorumsql_topology::promotion::{Step, lost_failover};
use quorumsql_topology::{Domain, DomainId, DomainState, Phase, Role};

use crate::domains::{self, Policies, row_name};
use crate::row::find_table;
use crate::variable_map::{VariableMap, prefix};
use crate::{rows, states};

/// The servers and domains of one protocol.
struct Layout {
    statuses: HashMap<(HostgroupId, ServerAddress), ServerStatus>,
    /// Ordered by id.
    domains: Vec<Domain>,
}

/// Refuses a change that would remove a serving primary or send writes to another server, unless it
/// is forced. Warns of a drain that stops writes or failovers.
pub(crate) fn check(protocol: Protocol, change: &ModuleChange<'_>) -> Result<Vec<String>, String> {
    if change.failover.domains.is_empty() {
        return Ok(Vec::new());
    }
    // Invalid rows, which an older build may have loaded, serve nobody.
    let [Ok(before), Ok(after)] =
        [change.before, change.after].map(|tables| Layout::parse(protocol, tables))
    else {
        return Ok(Vec::new());
    };
    let variables = VariableMap::default();
    let policies = Policies::parse(change.referred, &variables).unwrap_or_default();
    let mut warnings = Vec::new();
    for domain in &before.domains {
        let key = (domain.id.protocol_name().to_owned(), domain.id.writer.0);
        let record = change.failover.domains.get(&key);
        let Some(state) = record.and_then(|record| states::parse(record).ok()) else {
            continue;
        };
        let harm = harm(domain, &state, &before, &after);
        if let Some(harm) = harm.or_else(|| lost_quarantine(domain, &state, &after)) {
            if !change.is_forced {
                return Err(format!("{harm}, or {}", crate::CONFIRM_WITH_FORCE));
            }
            warnings.push(format!("only FORCE allows this: {harm}"));
        } else if let Some(next) = after.domain(domain.id) {
            warnings.extend(drained_primary(domain, next, &state));
            let [domain, next] = [domain, next].map(|one| policies.apply(one, &variables));
            warnings.extend(lost_failover((&domain, &state), (&next, &state)));
        }
    }
    Ok(warnings)
}

impl Layout {
    fn parse(protocol: Protocol, tables: &[TableRows]) -> Result<Self, String> {
        let table = find_table(tables, &format!("{}_servers", prefix(protocol)));
        let rows = table.map(rows::servers).transpose()?.unwrap_or_default();
        Ok(Self {
            domains: domains::parse(protocol, tables, &rows)?,
            statuses: (rows.into_iter())
                .map(|row| ((row.hostgroup, row.address), row.status))
                .collect(),
        })
    }

    fn domain(&self, id: DomainId) -> Option<&Domain> {
        let found = self.domains.binary_search_by_key(&id, |domain| domain.id);
        found.ok().map(|at| &self.domains[at])
    }

    /// The failover state is deleted with the domain's row, and when its kind changes.
    fn keeps_state_of(&self, domain: &Domain) -> bool {
        (self.domain(domain.id)).is_some_and(|next| next.kind.as_str() == domain.kind.as_str())
    }

    /// Whether `server` has a row with which it can be in the writer hostgroup of `id`: any row in a
    /// domain with that id, or else a row in that very hostgroup.
    fn admits(&self, id: DomainId, server: &ServerAddress) -> bool {
        let hostgroup = match self.domain(id) {
            Some(domain) => domain.member(server).map(|member| member.hostgroup),
            None => {
                let mut taken = self.domains.iter().flat_map(Domain::hostgroups);
                (!taken.any(|hostgroup| hostgroup == id.writer)).then_some(id.writer)
            }
        };
        let status = hostgroup.and_then(|own| self.statuses.get(&(own, server.clone())));
        status.is_some_and(|status| *status != ServerStatus::OfflineHard)
    }
}

/// The servers that take the domain's writes, or are about to. The writer from a backup is none
/// until the new cluster has confirmed it.
fn serving(state: &DomainState) -> Vec<&ServerAddress> {
    let promotion = &state.promotion;
    match promotion.step {
        Some(Step::Drain) => promotion.old_writer.iter().collect(),
        Some(Step::Promote) => promotion.target.iter().collect(),
        _ if state.phase == Phase::Closed => Vec::new(),
        _ => state.writers().collect(),
    }
}

/// What the change would do to the writes of `domain`, and how to avoid that.
fn harm(domain: &Domain, state: &DomainState, before: &Layout, after: &Layout) -> Option<String> {
    let id = domain.id;
    let next = after.domain(id);
    let keeps_state = after.keeps_state_of(domain);
    if !keeps_state && state.cutover.is_some() {
        return Some(format!(
            "{id} would be removed during a cutover; wait for the end of the cutover"
        ));
    }
    // An empty table of servers has a confirmation of its own, and misdirects nothing.
    if after.statuses.is_empty() {
        return None;
    }

    let mut primaries = serving(state);
    primaries.retain(|primary| before.admits(id, primary));
    if !keeps_state {
        let misplaced = state.roles.iter().find(|(server, assignment)| {
            let gets_writes = match next {
                // The new domain chooses among its writable members, and knows no quarantine.
                Some(_) => assignment.latched || assignment.role == Role::Quarantined,
                None => assignment.role != Role::Backup,
            };
            gets_writes && !primaries.contains(server) && after.admits(id, server)
        });
        if let Some((server, _)) = misplaced {
            return Some(format!(
                "without {}, the writes of {id} could go to {server}, which is not its primary. \
                 First run FAILOVER SAVE PLACEMENT {}, and delete the rows of former primaries",
                row_name(domain),
                id.in_sql()
            ));
        }
    }
    let primary = primaries.first()?;
    let is_removed = !primaries.iter().any(|primary| after.admits(id, primary));
    is_removed.then(|| {
        let remedy = match next {
            Some(_) => "Keep its row in service, or switch over first".to_owned(),
            None => format!("Give it a row in hostgroup {}", id.writer.0),
        };
        format!("{id} would lose its primary {primary}, and all writes would stop. {remedy}")
    })
}

/// A quarantine outlasts its server's rows, but not the domain. A later change could then list the
/// server, and nothing would tell that it is a former primary.
fn lost_quarantine(domain: &Domain, state: &DomainState, after: &Layout) -> Option<String> {
    let (server, _) = state.roles.iter().find(|(_, role)| role.latched)?;
    (!after.keeps_state_of(domain)).then(|| {
        format!(
            "without {}, the cluster would forget the quarantine of {server}, and would send it \
             writes if it were listed again. Keep the row until that server is a replica again",
            row_name(domain)
        )
    })
}

/// Warns if the only primary of a pair is drained. In a group, another member takes over.
fn drained_primary(before: &Domain, after: &Domain, state: &DomainState) -> Option<String> {
    let is_drained =
        |domain: &Domain, server| domain.member(server).is_some_and(|member| member.disabled);
    let [primary] = serving(state)[..] else {
        return None;
    };
    let is_pair = after.kind.group().is_none();
    (is_pair && is_drained(after, primary) && !is_drained(before, primary)).then(|| {
        format!(
            "{}: {primary} is the primary, so writes wait while it is drained",
            after.id
        )
    })
}
