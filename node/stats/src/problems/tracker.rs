//! Turns findings into problems. The tracker remembers how long each finding has held, and logs the
//! start and end of each problem.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use quorumsql_proto::admin::Problem;

use super::finding::{Cause, Finding, Kind, Severity, Subject, prefix};
use super::groups;
use super::merge::Reported;

/// The most problems of one node; the least severe are left out.
const MAX_PROBLEMS: usize = 200;
/// The most characters of a text.
const MAX_TEXT: usize = 1000;
/// The most causes of one problem.
const MAX_CAUSES: usize = 32;
/// The longest time that a finding waits for its cause to become a problem.
const MAX_WAIT_FOR_CAUSE: Duration = Duration::from_secs(10);
/// Errors up to this time after the end of a cause still belong to that cause.
const AFTERMATH: Duration = Duration::from_millis(2500);

/// The findings of the previous check.
#[derive(Default)]
pub(super) struct Tracker(BTreeMap<(Kind, Subject, String), Episode>);

/// The time for which a finding has held without a break.
struct Episode {
    began: Instant,
    began_ms: u64,
    /// The worst severity that was logged; `None` until the finding becomes a problem.
    logged: Option<Severity>,
    /// When one of this node's problems last explained the finding.
    explained: Option<Instant>,
    /// The finding's `total_errors` at the end of that problem's aftermath.
    explained_errors: Option<u64>,
}

impl Episode {
    /// Whether all errors of `finding` belong to a cause that has ended.
    fn is_over(&mut self, finding: &Finding, has_cause: bool, now: Instant) -> bool {
        if has_cause {
            self.explained = Some(now);
        }
        if self.explained.is_some_and(|at| now - at < AFTERMATH) {
            self.explained_errors = finding.total_errors;
        }
        !has_cause
            && finding.total_errors.is_some()
            && finding.total_errors == self.explained_errors
    }
}

impl Tracker {
    /// Returns the findings that have lasted long enough. `node` is this node's name.
    pub(super) fn update(
        &mut self,
        mut findings: Vec<Finding>,
        node: &str,
        now: Instant,
        now_ms: u64,
    ) -> Vec<Reported> {
        findings.sort_by_key(|finding| (finding.severity, finding.kind));
        let key = |finding: &Finding| (finding.kind, finding.subject.clone(), finding.name.clone());
        let mut earlier = std::mem::take(&mut self.0);
        let mut problems = Vec::new();
        let mut current = Vec::new();
        for finding in findings {
            let episode = earlier.remove(&key(&finding)).unwrap_or(Episode {
                began: now,
                began_ms: now_ms.saturating_sub(finding.unnoticed.as_millis() as u64),
                logged: None,
                explained: None,
                explained_errors: None,
            });
            current.push((finding, episode));
        }
        let ripe = ripe(&current, now);
        for (finding, mut episode) in current {
            let key = key(&finding);
            let severity = finding.severity;
            let has_cause = finding.causes.iter().any(|cause| ripe.contains(cause));
            let is_over = episode.is_over(&finding, has_cause, now);
            if ripe.contains(&finding.as_cause()) && !is_over {
                let reported = report(finding, node, episode.began_ms);
                if episode.logged.is_none_or(|logged| severity < logged) {
                    log(&reported.problem, severity);
                    episode.logged = Some(severity);
                }
                problems.push(reported);
            }
            self.0.insert(key, episode);
        }
        for ((kind, subject, _), episode) in earlier {
            if episode.logged.is_some() {
                let subject = subject.to_string();
                let lasted_s = (now - episode.began).as_secs();
                tracing::info!(%kind, subject, lasted_s, "problem ends");
            }
        }
        let mut problems = groups::fold(problems);
        problems.truncate(MAX_PROBLEMS);
        problems
    }
}

/// The findings that have lasted long enough. A new finding also waits for its causes, so that a
/// consequence is never listed alone just before its cause.
fn ripe(current: &[(Finding, Episode)], now: Instant) -> BTreeSet<Cause> {
    let mut waiting = BTreeSet::new();
    loop {
        let known = waiting.len();
        for (finding, episode) in current {
            let age = now - episode.began;
            let may_wait = episode.logged.is_none() && age < MAX_WAIT_FOR_CAUSE;
            let has_waiting_cause = finding.causes.iter().any(|it| waiting.contains(it));
            let may_be_brief = !finding.is_lasting && age < finding.kind.patience();
            if may_be_brief || may_wait && has_waiting_cause {
                waiting.insert(finding.as_cause());
            }
        }
        if waiting.len() == known {
            let all = current.iter().map(|(finding, _)| finding.as_cause());
            return all.filter(|it| !waiting.contains(it)).collect();
        }
    }
}

fn log(problem: &Problem, severity: Severity) {
    let Problem {
        kind,
        summary,
        cause,
        ..
    } = problem;
    if severity == Severity::Info {
        tracing::info!(%kind, %severity, summary, cause, "problem begins");
    } else {
        tracing::warn!(%kind, %severity, summary, cause, "problem begins");
    }
}

fn report(mut finding: Finding, node: &str, began_ms: u64) -> Reported {
    // Errors of the configuration and of servers quote names with backticks.
    let cut = |text: &str| text.replace('`', "'").chars().take(MAX_TEXT).collect();
    finding.causes.truncate(MAX_CAUSES);
    let subject = &finding.subject;
    let nodes = match (finding.kind, subject) {
        (_, Subject::Node(name)) => vec![name.clone()],
        // These problems concern the whole cluster, whichever node has found them.
        (
            Kind::WriterChanged
            | Kind::FailoverAlert
            | Kind::WritesStalled
            | Kind::ServerOffline
            | Kind::Drill
            | Kind::MixedBuilds
            | Kind::UpgradePending,
            _,
        ) => Vec::new(),
        _ => vec![node.to_owned()],
    };
    let problem = Problem {
        kind: finding.kind.to_string(),
        severity: finding.severity.to_string(),
        subject: subject.to_string(),
        protocol: subject.protocol().map_or("", prefix).into(),
        hostgroup: subject.hostgroup().map(|hostgroup| hostgroup.0),
        server: (subject.server().map(ToString::to_string)).unwrap_or_default(),
        nodes,
        since_ms: finding.since_ms.unwrap_or(began_ms),
        summary: cut(&finding.summary),
        cause: cut(&finding.cause),
        action: cut(&finding.action),
        name: finding.name,
        consequences: Vec::new(),
    };
    Reported {
        problem,
        causes: finding.causes,
        fixes_cause: finding.fixes_cause,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_finding_is_a_problem_once_it_has_lasted_and_dates_from_its_begin() {
        let mut tracker = Tracker::default();
        let start = Instant::now();
        let finding = Finding::new(Kind::NoQuorum, Severity::Critical, Subject::Cluster);
        let since = (0..).zip("xx.xxxxx.x".chars()).map(|(second, sign)| {
            let findings = Vec::from_iter((sign == 'x').then(|| finding.clone()));
            let now = start + Duration::from_secs(second);
            let problems = tracker.update(findings, "a", now, second);
            problems
                .first()
                .map_or("-".into(), |it| it.problem.since_ms.to_string())
        });
        assert_eq!(since.collect::<String>(), "------33--");
    }

    #[test]
    fn errors_are_listed_neither_before_nor_after_their_cause_unless_they_go_on() {
        let mut tracker = Tracker::default();
        let start = Instant::now();
        let mut errors = 0;
        let cause = Finding::new(Kind::PoolFull, Severity::Critical, Subject::Cluster);
        // Each second: the (c)ause holds and statements fail, or they only (f)ail.
        let counts = (0..).zip("cccccf...f.".chars()).map(|(second, sign)| {
            errors += u64::from(sign != '.');
            let mut findings = Vec::from_iter((sign == 'c').then(|| cause.clone()));
            findings.push(Finding {
                causes: findings.iter().map(Finding::as_cause).collect(),
                total_errors: Some(errors),
                ..Finding::new(
                    Kind::StatementsFailing,
                    Severity::Critical,
                    Subject::Cluster,
                )
            });
            let now = start + Duration::from_secs(second);
            tracker.update(findings, "a", now, second).len().to_string()
        });
        assert_eq!(counts.collect::<String>(), "00022000011");
    }
}
