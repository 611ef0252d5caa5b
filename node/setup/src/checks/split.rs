//! Checks that the consistency of a split that `--split` has set up suits the servers.
//! `quorumsql_runtime::conflicts` finds the settings that defeat the rule.

use std::collections::HashSet;

use quorumsql_config::Protocol;
use quorumsql_documents::Row;
use quorumsql_runtime::conflicts::SPLIT_COMMENT;

use crate::checks::findings::{Build as _, Check, Finding, Findings};
use crate::checks::replication::Layout;
use crate::facts::group::Group;
use crate::facts::tables::{self, Tables, text};

pub(crate) const CONSISTENCY: &str = "read_consistency";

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

/// The consistency of the reads that `rule` routes.
pub(crate) fn consistency(tables: Tables<'_>, rule: &Row) -> String {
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

/// Runs [`check_user`] for the users of `group`.
pub(crate) fn check(tables: Tables<'_>, group: &Group, layout: &Layout, findings: &mut Findings) {
    let rules = tables.rows("query_rules").iter();
    let splits = rules.filter(|rule| text(rule, "comment") == SPLIT_COMMENT);
    let with_split: HashSet<_> = splits.map(|rule| text(rule, "username")).collect();
    for user in tables.active_users() {
        let name = text(user, "username");
        if with_split.contains(name) && group.has(user, "default_hostgroup") {
            check_user(tables, layout, name, findings);
        }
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
