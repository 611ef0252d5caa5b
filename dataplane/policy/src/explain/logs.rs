//! The steps of EXPLAIN RULES that show which logs record a statement.

use quorumsql_config::Variables;
use quorumsql_config::logs::LogKind;

use super::ExplainStep;

/// Returns a step for each log that is enabled or that a rule asks for. `rule` is the `log` column
/// of the matching rules.
pub(super) fn explain(variables: &Variables, rule: Option<bool>) -> Vec<ExplainStep> {
    let settings = variables.logs.as_deref().cloned().unwrap_or_default();
    let step =
        |result, detail: &str, effect: String| ExplainStep::new("log", result, detail, effect);
    let mut steps = Vec::new();
    let cause = match rule {
        Some(log) => format!("log = {} of a rule", u8::from(log)),
        None => format!(
            "eventslog_default_log is {}",
            u8::from(settings.default_log)
        ),
    };
    if settings.selects(rule) {
        let file = settings.file(LogKind::Events).map(|file| file.name.clone());
        let ring = (settings.ring_events > 0).then(|| "the event buffer".to_owned());
        let places: Vec<_> = file.into_iter().chain(ring).collect();
        let share = match settings.one_in {
            0 | 1 => String::new(),
            count => format!(", one time in {count}"),
        };
        let effect = format!("logged to {}{share}", places.join(" and "));
        steps.push(step("applied", &cause, effect));
    } else if settings.keeps_events() {
        steps.push(step("skipped", &cause, "not logged".into()));
    } else if rule == Some(true) {
        let effect =
            "not logged: eventslog_filename is empty and eventslog_buffer_history_size is 0";
        steps.push(step("skipped", &cause, effect.into()));
    }
    if let Some(file) = settings.file(LogKind::Slow) {
        let millis = variables.long_query_micros / 1000;
        let effect = format!("logged to {} if it takes more than {millis} ms", file.name);
        steps.push(step("applied", "slow log", effect));
    }
    steps
}
