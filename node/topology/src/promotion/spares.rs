//! Tells beforehand whether taking replicas out of service leaves a failover possible.

use quorumsql_types::{Protocol, ServerAddress};

use super::situation::names;
use crate::{Domain, DomainState, PromotionRule};

/// A domain's configuration and state.
type Snapshot<'a> = (&'a Domain, &'a DomainState);

/// The warning for a change that takes out a replica which a failover needs. A failover needs one
/// replica to promote, and with `min_copies = 2` another that confirms its commits.
pub fn lost_failover(before: Snapshot<'_>, after: Snapshot<'_>) -> Option<String> {
    let (domain, _) = after;
    let left = spares(after);
    let mut taken = spares(before);
    taken.retain(|replica| !left.contains(replica));
    let needed = usize::from(domain.policy.min_copies);
    (domain.is_managed() && !taken.is_empty() && left.len() < needed).then(|| {
        let others = match left[..] {
            [] => "no replica would be left to promote".to_owned(),
            _ => format!(
                "min_copies is {needed}, and no replica would be left to confirm the commits of {}",
                names(left.iter().copied())
            ),
        };
        format!(
            "{}: without {}, no failover is possible: {others}",
            domain.id,
            names(taken)
        )
    })
}

/// The warning for a switchover after which too few replicas are left. An old PostgreSQL primary
/// becomes a replica only by a rewind on its host.
pub fn lost_by_switchover(before: Snapshot<'_>, target: &ServerAddress) -> Option<String> {
    let (domain, state) = before;
    let old = domain.member(state.writers().find(|writer| *writer != target)?)?;
    let is_barred = old.disabled || old.rule == PromotionRule::MustNot;
    let needs_rewind = domain.id.protocol == Protocol::Pgsql;
    let mut left = spares(before);
    left.retain(|replica| *replica != target);
    left.extend((!is_barred && !needs_rewind).then_some(&old.address));
    let needed = usize::from(domain.policy.min_copies);
    (domain.is_managed() && left.len() < needed).then(|| {
        let until = if needs_rewind && !is_barred {
            format!("{} has rejoined as a replica", old.address)
        } else {
            "there is another replica".to_owned()
        };
        format!(
            "{}: after the switchover, no failover is possible until {until}",
            domain.id
        )
    })
}

/// The replicas that could be promoted, or could confirm a new primary's commits.
fn spares<'a>((domain, state): Snapshot<'a>) -> Vec<&'a ServerAddress> {
    let promotion = &state.promotion;
    // A working replica soon confirms commits, unless its zone keeps it in reserve.
    let lists_all = promotion.protected && !domain.has_zones();
    let members = domain.members.iter().filter(|member| {
        let server = &member.address;
        let is_broken = lists_all && !promotion.ackers.contains(server);
        let is_out = member.disabled
            || member.rule == PromotionRule::MustNot
            || state.downtimes.contains(server)
            || state.roles.get(server).is_none_or(|role| role.latched);
        !is_broken && !is_out && state.writers().all(|writer| writer != server)
    });
    members.map(|member| &member.address).collect()
}
