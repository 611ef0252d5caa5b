//! Judges the facts, and says what to do.

pub(crate) mod capacity;
pub(crate) mod findings;
pub(crate) mod following;
pub(crate) mod logins;
pub(crate) mod long_reads;
#[cfg(test)]
mod manual;
pub(crate) mod promotion;
pub(crate) mod replication;
pub(crate) mod routing;
pub(crate) mod split;
pub(crate) mod statements;
pub(crate) mod storage;
pub(crate) mod tls;
pub(crate) mod versions;
pub(crate) mod weak_commits;
