//! The firewall step of EXPLAIN RULES.

use quorumsql_config::origin::Origin;
use quorumsql_config::whitelist::Mode;

use super::ExplainStep;
use crate::firewall::Verdict;

pub(super) fn step(origin: &Origin, verdict: &Verdict<'_>) -> ExplainStep {
    let account = format!(
        "user '{}', client_address '{}' is {}",
        origin.user,
        verdict.client_address,
        verdict.mode.as_str()
    );
    if let Some(fingerprint) = verdict.injection {
        let effect = format!("looks like SQL injection, fingerprint '{fingerprint}'");
        return ExplainStep::new("firewall", "not matched", account, effect);
    }
    let (result, effect) = match verdict.mode {
        Mode::Off => return ExplainStep::new("firewall", "skipped", account, ""),
        _ if verdict.is_listed => ("matched", "listed"),
        Mode::Detecting => ("not matched", "not listed: it runs, and is counted"),
        Mode::Protecting => ("not matched", "not listed"),
    };
    let detail = format!(
        "{account}; schema '{}', flagIN {}, digest 0x{:016X}",
        origin.schema, verdict.flag, verdict.digest
    );
    ExplainStep::new("firewall", result, detail, effect)
}
