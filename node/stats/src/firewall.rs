//! Collects the statements that all members have let through, for `LEARN … FIREWALL`.

use quorumsql_config::Protocol;
use serde::{Deserialize, Serialize};

use super::Statistics;
use super::excerpt::Excerpt;
use super::members::StatsRequest;

/// The most characters of a digest text that become the comment of a row.
const COMMENT: usize = 200;

/// A row for `*_firewall_whitelist_rules`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct LearnedRule {
    /// `username`, `client_address`, the schema, `flagIN` and `digest`.
    pub key: (String, String, String, u32, String),
    /// The start of the digest text.
    pub comment: String,
}

impl Statistics {
    /// The sorted rules that allow every statement that the members have run. Blocks.
    pub fn learned_rules(
        &self,
        protocol: Protocol,
        warnings: &mut Vec<String>,
    ) -> Vec<LearnedRule> {
        let request = match protocol {
            Protocol::Mysql => StatsRequest::MysqlStatements,
            Protocol::Pgsql => StatsRequest::PgsqlStatements,
        };
        let lists = self.lists::<LearnedRule>(request, warnings);
        let mut rules: Vec<_> = lists.into_iter().flat_map(|(_, rules)| rules).collect();
        rules.sort_unstable();
        rules.dedup_by(|one, other| one.key == other.key);
        rules
    }

    /// The rules for the statements that this node has run.
    pub(super) async fn own_learned_rules(&self, protocol: Protocol) -> Excerpt<LearnedRule> {
        let entries = self.dataplane.learned_entries(protocol).await.into_iter();
        let rules = entries.map(|(entry, text)| LearnedRule {
            key: (
                entry.user,
                entry.client_address,
                entry.schema,
                entry.flag,
                format!("0x{:016X}", entry.digest),
            ),
            comment: text.chars().take(COMMENT).collect(),
        });
        Excerpt::whole(rules.collect())
    }
}
