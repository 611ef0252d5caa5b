//! The faults that only a former primary has.

use quorumsql_types::ServerAddress;

use super::{Diagnosis, ReplicaFault, rebuild_command};
use crate::promotion::{Gap, Inspection, Situation};

/// The remedy for a former primary that needs no help.
pub(in crate::promotion) const AWAIT_ATTACHMENT: &str = "wait while the cluster attaches it; if that lasts, see its replication status and the leader's log";

/// Whether a MariaDB server has skipped commits of its own that `writer` has.
pub(in crate::promotion) fn has_skipped_commits(
    situation: &Situation<'_>,
    server: &ServerAddress,
    writer: &ServerAddress,
) -> bool {
    let both = situation.answer(server).zip(situation.answer(writer));
    both.is_some_and(|(own, primary)| own.gap(primary) == Some(Gap::Skipped))
}

/// `None` for a server that has become an ordinary replica, even if that replica is broken.
pub(super) fn diagnose(
    situation: &Situation<'_>,
    server: &ServerAddress,
    writer: &ServerAddress,
) -> Option<Diagnosis> {
    let own = situation.answer(server);
    let replicates = own.is_some_and(|own| own.receives_from(writer));
    let remedy = if has_skipped_commits(situation, server, writer) {
        format!(
            "it has replicated without the semi-sync flag, and so has skipped commits of its own that it had dropped. Rebuild it as a replica, as with {}",
            rebuild_command(server)
        )
    } else if !situation.is_former_writer(server) || replicates {
        return None;
    } else if situation.is_pgsql() {
        pgsql_remedy(server, own, writer, situation.answer(writer))?
    } else {
        mysql_remedy(situation, server, writer)?
    };
    Some(Diagnosis {
        fault: ReplicaFault::WasWritable,
        problem: "was a primary".into(),
        remedy,
    })
}

fn pgsql_remedy(
    server: &ServerAddress,
    own: Option<&Inspection>,
    writer: &ServerAddress,
    primary: Option<&Inspection>,
) -> Option<String> {
    if own.is_some_and(|own| !own.is_writable) {
        return None;
    }
    // `quorumsql rejoin` needs a source that was promoted after the server.
    let timelines = own
        .and_then(Inspection::timeline)
        .zip(primary.and_then(Inspection::timeline));
    Some(match timelines {
        Some((own, of_writer)) if own >= of_writer => format!(
            "it was promoted or restored apart from {writer}, and cannot be rewound. Stop the server, and run {}, which keeps the old data",
            rebuild_command(server)
        ),
        _ => format!(
            "unless the agent on its host is rejoining it, stop the server with -m immediate, run quorumsql rejoin --pgdata DIR --bindir DIR --source {writer} --user EXECUTOR as its owner, and start it"
        ),
    })
}

fn mysql_remedy(
    situation: &Situation<'_>,
    server: &ServerAddress,
    writer: &ServerAddress,
) -> Option<String> {
    let Some(own) = situation.answer(server) else {
        return Some("start it, MariaDB with --init-rpl-role=SLAVE after a crash. It is attached if it has no commit that the primary lacks".into());
    };
    let primary = situation.answer(writer);
    let has_dropped_commits = primary.is_some_and(|primary| own.gap(primary).is_some());
    if has_dropped_commits && let Some(objection) = situation.objection(server) {
        Some(format!(
            "only as a synchronous replica can it fetch the commits that it has dropped, but it {objection}. Change that for a moment"
        ))
    } else if own.commits_wait {
        Some("it has commits that wait for a replica, so end it with kill -9: a shutdown would report them as done. \
              Then start MariaDB once with --init-rpl-role=SLAVE, which drops them; rebuild MySQL unless it is attached".into())
    } else if primary.is_some_and(|primary| !own.can_follow(primary)) {
        Some(format!(
            "it has commits that {writer} lacks; unless FORCE was used, no client was told of them. Rebuild it as a replica, as with FAILOVER REBUILD '{server}'"
        ))
    } else {
        own.is_writable.then(|| AWAIT_ATTACHMENT.into())
    }
}
