//! The query rules that `--split` adds.

use std::collections::BTreeSet;

use quorumsql_config::Protocol;

use crate::checks::replication::Layout;
use crate::checks::split::{consistency, rule, rule_in};
use crate::facts::databases::ANY;
use crate::facts::group::Group;
use crate::facts::tables::{Tables, text};

pub(crate) const WRITER_READS: &str = "monitor_writer_is_also_reader";

/// The `match_digest` of the split's rule. The routing guard keeps locking reads, and a WITH or COPY
/// that writes, on the writer.
pub(crate) fn reads(protocol: Protocol) -> &'static str {
    match protocol {
        Protocol::Mysql => "^[( ]*(SELECT|WITH)",
        Protocol::Pgsql => "^[( ]*(SELECT|WITH|COPY.*TO STDOUT)",
    }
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

/// Whether the reads of `user` can be expected on the replicas.
pub(crate) fn moves_reads(tables: Tables<'_>, user: &str, layout: &Layout) -> bool {
    let rule = rule(tables, user).filter(|rule| text(rule, "active") == "1");
    let has_proof = !layout.lacks_positions && layout.doubt.is_none();
    rule.is_some_and(|rule| has_proof || consistency(tables, rule) != "strong")
}
