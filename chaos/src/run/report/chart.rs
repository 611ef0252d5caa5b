//! The timeline as SVG: faults, each node's role, throughput and errors, in panels of at most five minutes.

use std::ops::Range;
use std::time::Duration;

use crate::run::history::{AdminAnswer, History, Role, StatusSample, timestamp};

const PANEL_SECONDS: u64 = 300;
/// The start of the time axis; the length follows.
const LEFT: f64 = 130.0;
const WIDTH: f64 = 1050.0;
/// Room for the names of the scenarios.
const TOP: usize = 72;
const LANE: usize = 16;
const GRAPH: usize = 44;
/// A node without a sample for so long is drawn as not answering.
const SILENCE: Duration = Duration::from_secs(2);
const LEGEND: &str = "<p><span class=fault>fault</span><span class=leader>leader</span><span class=follower>follower</span>\
    <span class=leaderless>has no leader</span><br>Each node is drawn as it sees itself: one that is cut off may still lead an old term. Blank: no answer. \
    The last node joins and leaves. Point at a bar for details. \
    Graphs have a square-root scale.</p>";

pub(super) fn draw(history: &History) -> String {
    let total = history.length.as_secs() + 1;
    let length = total.div_ceil(total.div_ceil(PANEL_SECONDS));
    let panel = |start| {
        Panel {
            history,
            seconds: start..start + length,
            svg: String::new(),
            y: TOP,
        }
        .draw()
    };
    LEGEND.to_owned()
        + &(0..total)
            .step_by(length as usize)
            .map(panel)
            .collect::<String>()
}

struct Panel<'a> {
    history: &'a History,
    seconds: Range<u64>,
    svg: String,
    /// Where the next lane begins.
    y: usize,
}

impl Panel<'_> {
    fn draw(mut self) -> String {
        let history = self.history;
        self.faults();
        for node in 1..=history
            .statuses
            .iter()
            .map(|sample| sample.node)
            .max()
            .unwrap_or(0)
        {
            self.roles(node);
        }
        self.graph("client transactions", "throughput", |time| {
            history
                .traffic_in(time)
                .iter()
                .filter(|done| done.result.is_ok())
                .count()
        });
        self.graph("client errors", "errors", |time| {
            history
                .traffic_in(time)
                .iter()
                .filter(|done| done.result.is_err())
                .count()
        });
        self.graph("admin writes", "throughput", |time| {
            history
                .admin_in(time)
                .iter()
                .filter(|write| write.is_acknowledged())
                .count()
        });
        self.graph("refused or unknown", "errors", |time| {
            let answers = history.admin_in(time).iter().map(|write| &write.answer);
            answers
                .filter(|answer| {
                    matches!(
                        answer,
                        AdminAnswer::Refused { .. } | AdminAnswer::Unknown { .. }
                    )
                })
                .count()
        });
        let lanes = std::mem::take(&mut self.svg);
        self.background();
        format!(
            "<svg viewBox='0 0 1240 {}'>{}{lanes}</svg>\n",
            self.y + 24,
            self.svg
        )
    }

    fn faults(&mut self) {
        for episode in self
            .history
            .episodes
            .iter()
            .filter(|episode| self.seconds.contains(&episode.time.start.as_secs()))
        {
            let x = self.x(episode.time.start) + 4.0;
            let y = TOP - 3;
            self.svg += &format!(
                "<text transform='translate({x:.1} {y}) rotate(-45)'>{}</text>",
                episode.scenario
            );
        }
        for (time, text) in &self.history.faults {
            self.bar("fault", time, self.y..self.y + LANE - 3, text);
        }
        self.label("faults");
    }

    fn roles(&mut self, node: usize) {
        let samples: Vec<&StatusSample> = self
            .history
            .statuses
            .iter()
            .filter(|sample| sample.node == node)
            .collect();
        for run in samples.chunk_by(|one, next| {
            (one.role, one.term) == (next.role, next.term) && next.at - one.at < SILENCE
        }) {
            let class = match run[0].role {
                Role::Leader => "leader",
                Role::Follower => "follower",
                Role::Leaderless => "leaderless",
            };
            let time = run[0].at..run[run.len() - 1].at + SILENCE / 8;
            self.bar(
                class,
                &time,
                self.y..self.y + LANE - 3,
                &format!("{class} in term {}", run[0].term),
            );
        }
        self.label(&format!("node {node}"));
    }

    /// A column for each second. The square root keeps the usual load visible beside that of the scenario `cpu`.
    fn graph(&mut self, name: &str, class: &str, count: impl Fn(&Range<Duration>) -> usize) {
        let seconds = self
            .seconds
            .clone()
            .map(|second| Duration::from_secs(second)..Duration::from_secs(second + 1));
        let columns: Vec<(f64, usize)> = seconds
            .map(|time| (self.x(time.end), count(&time)))
            .collect();
        let most = columns.iter().map(|(_, count)| *count).max().unwrap_or(0);
        let base = self.y + GRAPH;
        self.svg += &format!("<path class='{class}' d='M{LEFT} {base}");
        for (x, count) in columns {
            self.svg += &format!(
                "V{:.1}H{x:.1}",
                base as f64 - (count as f64 / most.max(1) as f64).sqrt() * (GRAPH - 6) as f64
            );
        }
        self.svg += &format!(
            "V{base}Z'/><line x1='{LEFT}' x2='{}' y1='{base}' y2='{base}'/>",
            LEFT + WIDTH
        );
        self.y = base - 2 * LANE;
        self.label(name);
        self.label(&format!("peak {most}/s"));
    }

    /// The time axis, and the faults as shades behind all lanes.
    fn background(&mut self) {
        for (time, text) in &self.history.faults {
            self.bar("shade", time, TOP..self.y, text);
        }
        let step = if self.seconds.end - self.seconds.start > 100 {
            30
        } else {
            5
        };
        for second in self.seconds.clone().filter(|second| second % step == 0) {
            let x = self.x(Duration::from_secs(second));
            let y = self.y + 4;
            self.svg += &format!("<line x1='{x:.1}' x2='{x:.1}' y1='{TOP}' y2='{y}'/>");
            self.svg += &format!(
                "<text x='{x:.1}' y='{}' text-anchor='middle'>{:02}:{:02}</text>",
                y + 12,
                second / 60,
                second % 60
            );
        }
    }

    fn bar(&mut self, class: &str, time: &Range<Duration>, y: Range<usize>, text: &str) {
        let x = self.x(time.start);
        let width = self.x(time.end) - self.x(time.start);
        if width > 0.0 {
            self.svg += &format!(
                "<rect class='{class}' x='{x:.1}' y='{}' width='{width:.1}' height='{}'>",
                y.start,
                y.len()
            );
            self.svg += &format!(
                "<title>{} to {}: {text}</title></rect>",
                timestamp(time.start),
                timestamp(time.end)
            );
        }
    }

    /// Names the lane and moves on to the next.
    fn label(&mut self, text: &str) {
        self.svg += &format!("<text y='{}'>{text}</text>", self.y + 11);
        self.y += LANE;
    }

    /// Clamps times outside the panel to the edges.
    fn x(&self, at: Duration) -> f64 {
        LEFT + WIDTH
            * ((at.as_secs_f64() - self.seconds.start as f64)
                / (self.seconds.end - self.seconds.start) as f64)
                .clamp(0.0, 1.0)
    }
}
