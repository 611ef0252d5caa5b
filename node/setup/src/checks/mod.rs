//! Judges the facts. Each check adds `findings`: what is wrong, and what to do about it.
//!
//! `groups` comes first: `replication` finds each group's writer, and `logins` judges the accounts,
//! with the SQL of `statements`. The other checks are independent of each other.

pub(crate) mod capacity;
pub(crate) mod conflicts;
pub(crate) mod coverage;
pub(crate) mod executor;
pub(crate) mod findings;
pub(crate) mod groups;
pub(crate) mod logins;
pub(crate) mod long_reads;
pub(crate) mod managers;
#[cfg(test)]
mod manual;
pub(crate) mod promotion;
pub(crate) mod replication;
pub(crate) mod routing;
pub(crate) mod split;
pub(crate) mod statements;
pub(crate) mod storage;
pub(crate) mod stored_code;
pub(crate) mod tls;
pub(crate) mod traffic;
pub(crate) mod versions;
pub(crate) mod weak_commits;
