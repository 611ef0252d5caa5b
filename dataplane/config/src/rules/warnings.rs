//! Warnings that a LOAD gives about valid rules that may not work as intended, or as in ProxySQL.

use std::collections::HashMap;

use super::RuleRow;
use super::actions::MAX_DELAY;
use super::fast_routing::FastRoutes;

/// The warnings about `rows`, which must be sorted by id.
pub(super) fn of_rows(rows: &[RuleRow], fast_routes: &FastRoutes) -> Vec<String> {
    let last_with_flag: HashMap<u32, i64> =
        rows.iter().map(|row| (row.flag_in, row.rule_id)).collect();
    let mut warnings = Vec::new();
    for row in rows {
        let id = row.rule_id;
        for flag in row.flags_out() {
            let but = match last_with_flag.get(&flag) {
                _ if fast_routes.flags.contains(&flag) => continue,
                Some(taker) if *taker > id => continue,
                Some(_) => "; earlier ones are tried only with query_processor_iterations",
                None => "",
            };
            warnings.push(format!(
                "rule_id {id}: no later rule has flagIN = {flag}{but}"
            ));
        }
        let named = |(column, text)| format!("rule_id {id}, column {column}: {text}");
        warnings.extend(differences(row).map(named));
    }
    if let Some(last) = rows.last().filter(|last| last.apply)
        && !fast_routes.is_empty()
    {
        warnings.push(format!(
            "rule_id {}, column apply: statements that this last rule does not match go on to \
             fast routing; ProxySQL skips fast routing for them",
            last.rule_id
        ));
    }
    warnings
}

/// The columns of `row` that behave differently from ProxySQL, each with an explanation.
fn differences(row: &RuleRow) -> impl Iterator<Item = (&'static str, &'static str)> {
    let actions = &row.actions;
    let all = [
        (
            actions.retries.is_some_and(|retries| retries > 0) && !matches_only_selects(row),
            "retries",
            "only plain reads run again after a lost connection; ProxySQL also repeats writes",
        ),
        (
            actions.reconnect == Some(false),
            "reconnect",
            "a read whose connection is lost does not run again; ProxySQL ignores the column",
        ),
        (
            actions.sticky_conn == Some(true),
            "sticky_conn",
            "the session keeps its connection, as with multiplex = 0; ProxySQL ignores the column",
        ),
        (
            actions.gtid_from_hostgroup.is_some(),
            "gtid_from_hostgroup",
            "a read runs in that hostgroup unless a reader of its failover domain has the \
             session's last write; ProxySQL waits for a reader",
        ),
        (
            actions.delay.is_some_and(|delay| delay > MAX_DELAY),
            "delay",
            "a statement is delayed by one hour at most",
        ),
        (
            actions.delay.is_some_and(|delay| delay > 0) && actions.cache_ttl.is_some(),
            "delay",
            "answers from the query cache are delayed too; ProxySQL sends them at once",
        ),
        (
            actions.cache_timeout.is_some(),
            "cache_timeout",
            "it limits the wait for an equal statement; ProxySQL ignores the column",
        ),
        (
            row.replace_pattern.is_some() && row.negate_match_pattern,
            "replace_pattern",
            "nothing is replaced, because negate_match_pattern is 1",
        ),
    ];
    let found = all.into_iter().filter(|(differs, ..)| *differs);
    found.map(|(_, column, text)| (column, text))
}

fn matches_only_selects(row: &RuleRow) -> bool {
    let is_of_selects = |pattern: &String| {
        let start = pattern.get(.."^SELECT".len());
        start.is_some_and(|start| start.eq_ignore_ascii_case("^SELECT")) && !pattern.contains('|')
    };
    let mut patterns = row.match_digest.iter().chain(&row.match_pattern);
    !row.negate_match_pattern && patterns.any(is_of_selects)
}
