//! The read/write split that `--split` sets up: the query rule, and the description of its cost.
//! `quorumsql_runtime::conflicts` finds the settings that defeat the rule.

use std::collections::BTreeSet;

use quorumsql_config::Protocol;
use quorumsql_documents::Row;
pub(crate) use quorumsql_runtime::conflicts::SPLIT_COMMENT;

use crate::checks::findings::{Check, Finding, Findings};
use crate::checks::replication::Layout;
use crate::facts::databases::ANY;
use crate::facts::group::Group;
use crate::facts::tables::{self, Tables, text};

pub(crate) const CONSISTENCY: &str = "read_consistency";
pub(crate) const WRITER_READS: &str = "monitor_writer_is_also_reader";

/// The `match_digest` of the split's rule. The routing guard keeps locking reads, and a WITH or COPY
/// that writes, on the writer.
pub(crate) fn reads(protocol: Protocol) -> &'static str {
    match protocol {
        Protocol::Mysql => "^[( ]*(SELECT|WITH)",
        Protocol::Pgsql => "^[( ]*(SELECT|WITH|COPY.*TO STDOUT)",
    }
}

/// The rule that `--split` has made for `user`.
pub(crate) fn rule<'a>(tables: Tables<'a>, user: &str) -> Option<&'a Row> {
    let mut rules = tables.rows("query_rules").iter();
    rules.find(|rule| text(rule, "comment") == SPLIT_COMMENT && text(rule, "username") == user)
}

/// The rule that `--split` has made for `user` in `database`.
pub(crate) fn rule_in<'a>(tables: Tables<'a>, user: &str, database: &str) -> Option<&'a Row> {
    tables.rows("query_rules").iter().find(|rule| {
        text(rule, "comment") == SPLIT_COMMENT
            && text(rule, "username") == user
            && ["", database].contains(&text(rule, tables.database_column()))
    })
}

/// The databases for which the split of `user` needs a rule; `None` stands for all. A rule for all
/// would also take the reads of databases on other servers. `own` is the user's database.
pub(crate) fn missing_scopes(
    tables: Tables<'_>,
    group: &Group,
    user: &str,
    own: &str,
) -> Vec<Option<String>> {
    let is_here = |name: &&str| {
        (tables.home(tables.user(user), name)).is_some_and(|id| group.hostgroups.contains(&id))
    };
    let mut names: BTreeSet<_> = tables.databases().map(|row| text(row, "name")).collect();
    names.extend(tables.database(ANY).is_none().then_some(ANY));
    if names.iter().all(is_here) && rule(tables, user).is_none() {
        return vec![None];
    }
    names.insert(own);
    names.retain(|name| !["", ANY].contains(name) && rule_in(tables, user, name).is_none());
    names
        .into_iter()
        .filter(is_here)
        .map(|name| Some(name.into()))
        .collect()
}

/// The consistency of the reads that `rule` routes.
fn consistency(tables: Tables<'_>, rule: &Row) -> String {
    let of_row = |row| {
        Some(
            tables::attributes(row)
                .get(CONSISTENCY)?
                .as_str()?
                .to_owned(),
        )
    };
    let own = of_row(rule).or_else(|| of_row(tables.user(text(rule, "username"))?));
    own.unwrap_or_else(|| tables.variable(CONSISTENCY).into())
}

pub(crate) fn check(tables: Tables<'_>, group: &Group, layout: &Layout, findings: &mut Findings) {
    for user in tables
        .active_users()
        .filter(|user| group.has(user, "default_hostgroup"))
    {
        check_user(tables, layout, text(user, "username"), findings);
    }
}

/// Reports a consistency of `user` that does not suit the servers, if the user has a split.
pub(crate) fn check_user(tables: Tables<'_>, layout: &Layout, user: &str, findings: &mut Findings) {
    let Some(rule) = rule(tables, user).filter(|rule| text(rule, "active") == "1") else {
        return;
    };
    let level = consistency(tables, rule);
    let finding = if level == "strong" && layout.lacks_positions {
        without_positions(tables.protocol, layout, user)
    } else if level != "strong" && !layout.lacks_positions {
        let message = format!(
            "{user} has {CONSISTENCY} {level}, so a connection pool may not see its own writes"
        );
        Finding::warning(Check::Configuration, message).action(
            "Set it to strong in the user's attributes (docs/configure/read-write-split.md).",
        )
    } else {
        return;
    };
    findings.add(finding.of(tables.protocol));
}

/// The finding for strong reads that no replica can serve.
fn without_positions(protocol: Protocol, layout: &Layout, user: &str) -> Finding {
    let message = format!(
        "the replicas have no replication position to compare with the primary's, so the split \
         moves no read of {user}: with {CONSISTENCY} strong, all run on the primary"
    );
    let alternative = match protocol {
        _ if layout.shares_storage => "",
        Protocol::Mysql => {
            " To keep strong, set log_bin on the primary, and on MySQL gtid_mode = ON everywhere."
        }
        Protocol::Pgsql => " To keep strong, let the monitor call the functions for WAL positions.",
    };
    Finding::warning(Check::Replication, message).action(format!(
        "Run ctl setup with --split --read-consistency session: a session then reads on the \
         replicas until its first write.{alternative}"
    ))
}

/// Whether the reads of `user` can be expected on the replicas.
pub(crate) fn moves_reads(tables: Tables<'_>, user: &str, layout: &Layout) -> bool {
    let rule = rule(tables, user).filter(|rule| text(rule, "active") == "1");
    let has_proof = !layout.lacks_positions && layout.doubt.is_none();
    rule.is_some_and(|rule| has_proof || consistency(tables, rule) != "strong")
}

/// Describes where the reads of `user` run, which writes they see, and the cost.
pub(crate) fn describe(tables: Tables<'_>, user: &str, layout: &Layout) -> String {
    let Some(rule) = rule(tables, user).filter(|rule| text(rule, "active") == "1") else {
        return format!("No split was set up for {user}: --split sends its reads to the replicas.");
    };
    let place = if layout.has_replicas() {
        format!("Reads of {user} outside transactions go to the replicas")
    } else {
        format!("There is no replica yet. Reads of {user} will go to those that you add")
    };
    let level = consistency(tables, rule);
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
