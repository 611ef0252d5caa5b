//! Records the nodes' series for a replay through the shipped rules.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::process::Command;
use std::time::Instant;

use quorumsql_harness::certificates::Files;
use quorumsql_harness::wait::eventually;
use serde_json::json;

use crate::lab::{Lab, POLLING};
use crate::prometheus::{read, shipped};

pub(super) struct Rule {
    /// Without the prefix `Quorumsql`.
    pub(super) name: String,
    /// The rule's part of the file.
    pub(super) text: String,
}

pub(super) fn rules() -> Vec<Rule> {
    let file = read(&shipped("deploy/prometheus/rules.yml"));
    let rule = |text: &str| Rule {
        name: text.lines().next().unwrap().into(),
        text: text.into(),
    };
    file.split("- alert: Quorumsql").skip(1).map(rule).collect()
}

impl Rule {
    /// The rule's `for`, in seconds.
    fn wait(&self) -> u64 {
        let Some(time) = (self.text.lines()).find_map(|line| line.trim().strip_prefix("for: "))
        else {
            return 0;
        };
        let (number, unit) = time.split_at(time.len() - 1);
        let units = BTreeMap::from([("s", 1), ("m", 60), ("h", 3600), ("d", 86_400)]);
        number.parse::<u64>().unwrap() * units[unit]
    }

    fn uses(&self, series: &str) -> bool {
        let name = series.split('{').next().unwrap();
        let is_gap = |sign: char| !sign.is_ascii_alphanumeric() && sign != '_';
        self.text.split(is_gap).any(|word| word == name)
    }
}

/// The series of all nodes at one time, with the labels that Prometheus adds.
#[derive(Clone)]
struct Scrape {
    time: Instant,
    values: BTreeMap<String, f64>,
}

impl Scrape {
    fn of(lab: &Lab, nodes: usize) -> Self {
        let mut values = BTreeMap::new();
        for node in 1..=nodes {
            let page = lab.demo.http(node, "/metrics").filter(|it| it.0 == 200);
            let target = format!(r#"job="quorumsql",instance="node{node}""#);
            values.insert(format!("up{{{target}}}"), u8::from(page.is_some()).into());
            let page = page.unwrap_or_default().1;
            for line in page.lines().filter(|line| !line.starts_with('#')) {
                let (series, value) = line.rsplit_once(' ').unwrap();
                let (name, labels) = series.split_once('{').unwrap_or((series, "}"));
                values.insert(format!("{name}{{{target},{labels}"), value.parse().unwrap());
            }
        }
        let time = Instant::now();
        Self { time, values }
    }
}

/// The scrapes of one cluster: the first while all was well, the others during a fault.
pub(super) struct Recording {
    nodes: usize,
    scrapes: Vec<Scrape>,
    unseen: BTreeSet<&'static str>,
    files: Files,
}

impl Recording {
    /// Waits until none of the `expected` rules is pending.
    pub(super) async fn start(lab: &Lab, nodes: usize, expected: &[&'static str]) -> Self {
        let mut recording = Self {
            nodes,
            scrapes: Vec::new(),
            unseen: expected.iter().copied().collect(),
            files: Files::default(),
        };
        let names = expected.join("|");
        let quiet = format!(r#"absent(count(ALERTS{{alertname=~"Quorumsql({names})"}}))"#);
        let all = rules();
        eventually("quiet rules", POLLING, async || {
            recording.scrapes = vec![Scrape::of(lab, nodes)];
            recording.holds(&recording.series(&all, 30, 0), 30, &[(&quiet, 0)])
        })
        .await;
        recording
    }

    /// Adds a scrape, for a rule that counts changes.
    pub(super) fn scrape(&mut self, lab: &Lab) {
        self.scrapes.push(Scrape::of(lab, self.nodes));
    }

    /// Waits until each of these rules would fire if the present state lasted.
    pub(super) async fn fires(&mut self, lab: &Lab, names: &[&str]) {
        self.fires_while(lab, names, async || {}).await;
    }

    /// Like [`Self::fires`], for a fault that lasts only while `provoke` is repeated.
    pub(super) async fn fires_while(
        &mut self,
        lab: &Lab,
        names: &[&str],
        mut provoke: impl AsyncFnMut(),
    ) {
        let mut rules = rules();
        rules.retain(|rule| names.contains(&&*rule.name));
        let wait = rules.iter().map(Rule::wait).max().unwrap();
        // Prometheus forgets a sample after five minutes.
        let step = if wait < 3600 { 30 } else { 240 };
        let past = self.scrapes.len();
        let held = wait / step + 2;
        let quiet = format!(r#"alertname=~"Quorumsql({})""#, names.join("|"));
        let firing = format!(r#"ALERTS{{{quiet},alertstate="firing",severity!=""}}"#);
        let count = names.len();
        let firing = format!("count(count by (alertname) ({firing})) == bool {count}");
        let quiet = format!("absent(count(ALERTS{{{quiet}}}))");
        let checks = [(&*quiet, 0), (&*firing, (past as u64 + 1 + held) * step)];
        let mut last = (String::new(), Err(String::new()));
        self.scrape(lab);
        eventually(&format!("the alerts {names:?}"), POLLING, async || {
            provoke().await;
            self.scrape(lab);
            self.scrapes.drain(past..self.scrapes.len() - 2);
            let series = self.series(&rules, step, held);
            if series != last.0 {
                last = (series.clone(), self.holds(&series, step, &checks));
            }
            last.1.clone()
        })
        .await;
        self.scrapes.truncate(1);
        for name in names {
            assert!(self.unseen.remove(*name), "{name} is not expected");
        }
    }

    /// Waits until the present state, if it lasted, would page for stopped writes within 10 s and
    /// for nothing else. The fault shows only while `provoke` is repeated.
    pub(super) async fn pages_once(&mut self, lab: &Lab, mut provoke: impl AsyncFnMut()) {
        let pages = r#"ALERTS{alertstate="firing",severity="critical""#;
        let soon = format!(r#"count({pages},alertname="QuorumsqlNoWriter"}})"#);
        let ever = format!("count(count_over_time({pages}}}[10m]))");
        self.scrape(lab);
        eventually("a single page", POLLING, async || {
            provoke().await;
            self.scrape(lab);
            self.scrapes.drain(1..self.scrapes.len() - 2);
            self.holds(
                &self.series(&rules(), 10, 40),
                10,
                &[(&soon, 20), (&ever, 400)],
            )
        })
        .await;
        self.scrapes.truncate(1);
    }

    /// Asserts that all expected rules have fired.
    pub(super) fn finish(self) {
        assert_eq!(self.unseen, BTreeSet::new());
    }

    /// The series that `rules` use, as promtool's JSON. After the last scrape, gauges stay and
    /// counters keep their rate for `held` steps.
    fn series(&self, rules: &[Rule], step: u64, held: u64) -> String {
        let names = self.scrapes.iter().flat_map(|scrape| scrape.values.keys());
        let used = names.filter(|name| rules.iter().any(|rule| rule.uses(name)));
        let series = used.collect::<BTreeSet<_>>().into_iter().map(|name| {
            let mut values = String::new();
            for scrape in &self.scrapes {
                let value = scrape.values.get(name).map(f64::to_string);
                write!(values, "{} ", value.as_deref().unwrap_or("stale")).unwrap();
            }
            if let [.., before, last] = &self.scrapes[..]
                && let Some(value) = last.values.get(name)
            {
                let is_counter = name.contains("_total{") || name.contains("_sum{");
                let rise = (before.values.get(name).filter(|_| is_counter))
                    .map_or(0.0, |earlier| (value - earlier).max(0.0));
                let rise = rise / (last.time - before.time).as_secs_f64() * step as f64;
                write!(values, "{}+{rise}x{held}", value + rise).unwrap();
            }
            json!({"series": name, "values": values})
        });
        json!(series.collect::<Vec<_>>()).to_string()
    }

    /// Checks that each expression is 1 at the given second.
    fn holds(&self, series: &str, step: u64, checks: &[(&str, u64)]) -> Result<(), String> {
        let check = |(expression, second): &(&str, u64)| {
            let one = [json!({"labels": "{}", "value": 1})];
            json!({"expr": expression, "eval_time": format!("{second}s"), "exp_samples": one})
        };
        let checks = json!(checks.iter().map(check).collect::<Vec<_>>());
        let rules = json!(
            shipped("deploy/prometheus/rules.yml")
                .canonicalize()
                .unwrap()
        );
        let test = format!(
            "rule_files: [{rules}]\nevaluation_interval: {step}s\ntests:\n- interval: {step}s\n  \
             input_series: {series}\n  promql_expr_test: {checks}\n"
        );
        let path = self.files.write("test.yml", &test);
        let mut promtool = Command::new("promtool");
        let output = promtool.args(["test", "rules"]).arg(path).output().unwrap();
        let said = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        (output.status.success().then_some(())).ok_or_else(|| format!("{said}\n{test}"))
    }
}
