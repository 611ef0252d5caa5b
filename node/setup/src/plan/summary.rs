//! Tells the operator what the planned configuration does on a failure, and where reads run.

use quorumsql_config::Protocol;

use crate::checks::replication::Layout;
use crate::checks::split::{self, CONSISTENCY};
use crate::facts::group::{Group, Kind};
use crate::facts::tables::{Tables, text};

/// Describes what happens when the primary fails; empty if the servers elect a primary themselves.
pub(crate) fn failover(tables: Tables<'_>, group: &Group, layout: &Layout) -> String {
    const MANAGED: &str = "If the primary fails, the cluster promotes a replica and loses no \
        acknowledged write, as soon as quorumsql ctl failover status says protected.";
    if layout.kind != Kind::Replication || !layout.has_replicas() || group.has_many_writers {
        return String::new();
    }
    let archive = match group.protocol {
        Protocol::Mysql => "",
        Protocol::Pgsql => {
            " If you archive WAL, a primary whose host never returns leaves a hole in the archive, \
             unless the standbys archive too (archive_mode = always)."
        }
    };
    match group.managed_row(tables).map(|row| text(row, "min_copies")) {
        None if layout.shares_storage => {
            "If the primary fails, the cloud service promotes a replica, and the cluster follows."
                .into()
        }
        None => "If the primary fails, you or your failover manager promote a replica, and the \
                 cluster follows. With --managed, it promotes one itself."
            .into(),
        Some("1") => format!(
            "{MANAGED} While no replica answers, commits go on unprotected (min_copies = 1).{archive}"
        ),
        Some(_) => {
            format!("{MANAGED} While no replica answers, commits wait (min_copies = 2).{archive}")
        }
    }
}

/// Describes where the reads of `user` run, which writes they see, and the cost.
pub(crate) fn reads(tables: Tables<'_>, user: &str, layout: &Layout) -> String {
    let Some(rule) = split::rule(tables, user).filter(|rule| text(rule, "active") == "1") else {
        return format!("No split was set up for {user}: --split sends its reads to the replicas.");
    };
    let place = if layout.has_replicas() {
        format!("Reads of {user} outside transactions go to the replicas")
    } else {
        format!("There is no replica yet. Reads of {user} will go to those that you add")
    };
    let level = split::consistency(tables, rule);
    if let Some(doubt) = layout.doubt.as_ref().filter(|_| !layout.lacks_positions)
        && level != "eventual"
    {
        return format!("Reads of {user} that must see a write run on the primary: {doubt}.");
    }
    match level.as_str() {
        "strong" if layout.lacks_positions => format!(
            "All reads of {user} run on the primary: {CONSISTENCY} strong needs replication \
             positions. With --read-consistency session, they go to the replicas."
        ),
        "session" if layout.lacks_positions => format!(
            "{place}, with {CONSISTENCY} session. There are no replication positions, so a session \
             reads on the primary from its first write on. Another connection of a pool \
             may not see that write at once."
        ),
        "strong" => format!(
            "{place}, with {CONSISTENCY} strong: a read sees every acknowledged write, through any \
             connection of a pool and any node.\nCost: each read first waits for the node to compare \
             the primary's position with a replica's. That adds about two round trips to the \
             servers, and up to 0.2 s while the replica catches up. While all replicas lag by more \
             than 50 ms, reads run on the primary. Without a primary, reads fail too."
        ),
        level => format!("{place}, with {CONSISTENCY} {level}, as you have set it."),
    }
}
