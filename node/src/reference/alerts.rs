//! Fills `alerts.txt` from the enums of alerts and from the Prometheus rules.

use super::comments::{self, Member};
use super::read;

pub(super) fn page() -> String {
    let mut kinds = comments::item(&read("node/stats/src/problems/finding.rs"), "Kind").members;
    let source = read("node/topology/src/decide/plan.rs");
    let mut failover = comments::item(&source, "AlertKind").members;
    failover.extend(comments::item(&source, "StatusAlert").members);
    for alert in &mut failover {
        // Each heading needs an anchor of its own.
        if kinds.iter().any(|kind| kind.name == alert.name) {
            alert.name += " in a domain";
        }
    }
    read("node/src/reference/alerts.txt")
        .replace("{kinds}", &sections(&mut kinds))
        .replace("{failover}", &sections(&mut failover))
        .replace("{prometheus}", &sections(&mut prometheus_alerts()))
}

fn sections(alerts: &mut [Member]) -> String {
    alerts.sort_by(|left, right| left.name.cmp(&right.name));
    let section = |Member { name, comment }: &Member| {
        assert!(!comment.is_empty(), "the alert {name} needs a comment");
        format!("### {name}\n\n{comment}")
    };
    Vec::from_iter(alerts.iter().map(section)).join("\n\n")
}

fn prometheus_alerts() -> Vec<Member> {
    let rules = read("deploy/prometheus/rules.yml");
    let rules = rules.split("- alert: ").skip(1);
    rules.map(prometheus_alert).collect()
}

/// Describes a rule by its severity, its waiting time and the comment below its name.
fn prometheus_alert(rule: &str) -> Member {
    let lines: Vec<_> = rule.lines().map(str::trim).collect();
    let name = lines[0];
    let value = |key| lines.iter().find_map(|line| line.strip_prefix(key));
    let link = format!(
        "\"file:///usr/share/doc/quorumsql/manual/reference/{}#{}\"",
        "alerts.md",
        name.to_lowercase()
    );
    assert_eq!(value("runbook_url: "), Some(link.as_str()));

    let comment = lines[1..].iter().take_while(|line| line.starts_with('#'));
    let comment = comments::text(&Vec::from_iter(comment.copied()), "#");
    assert!(!comment.is_empty(), "the rule {name} needs a comment");
    let severity = match value("labels: ") {
        Some("{severity: critical}") => "Critical",
        Some("{severity: warning}") => "Warning",
        Some(labels) => panic!("{name} has the unknown labels {labels}"),
        None => "Fires",
    };
    let wait = value("for: ").map_or_else(|| "at once".into(), |time| format!("after {time}"));
    Member {
        name: name.into(),
        comment: format!("{severity} {wait}. {comment}"),
    }
}
