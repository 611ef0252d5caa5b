//! The steps of clients as text. A failure prints a script that can be replayed.
//!
//! ```text
//! 3 > query BEGIN && query SELECT 1      client 3 sends these in one write, and waits for the answers
//! 3 >> query COMMIT                      it does not wait
//! # 3: OK                                it hears something: played again, the script waits for that here
//! # anything else                        a comment
//! ```

use std::fmt;

use quorumsql_basics::random::SeededRandom;

/// A socket write of a client, or another action.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Step {
    pub(crate) client: usize,
    /// Others go on at once, though the answer is due.
    pub(crate) is_hasty: bool,
    pub(crate) messages: Vec<String>,
}

impl Step {
    pub(crate) fn new(client: usize, message: impl Into<String>) -> Self {
        Self {
            client,
            is_hasty: false,
            messages: vec![message.into()],
        }
    }

    fn parse(line: &str) -> Option<Self> {
        let (client, rest) = line.split_once(" >")?;
        let (is_hasty, rest) = rest
            .strip_prefix('>')
            .map_or((false, rest), |rest| (true, rest));
        let messages = rest.trim_start().split(" && ").map(str::to_owned).collect();
        Some(Self {
            client: client.trim().parse().ok()?,
            is_hasty,
            messages,
        })
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} {} {}",
            self.client,
            if self.is_hasty { ">>" } else { ">" },
            self.messages.join(" && ")
        )
    }
}

/// A line of a script.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Line {
    Step(Step),
    /// The client with this number receives a message.
    Heard(usize),
}

impl Line {
    pub(crate) const fn client(&self) -> usize {
        match self {
            Self::Step(step) => step.client,
            Self::Heard(client) => *client,
        }
    }
}

/// The first line of a script, with the server and the size of the pool.
pub(crate) fn header(server: &str, connections: u32) -> String {
    format!("server {server} connections {connections}")
}

/// Reads a script: server, connections, lines.
pub(crate) fn parse(text: &str) -> Option<(String, u32, Vec<Line>)> {
    let mut lines = text
        .lines()
        .skip_while(|line| line.trim().is_empty() || line.starts_with('#'));
    let words: Vec<_> = lines.next()?.split_whitespace().collect();
    let ["server", server, "connections", connections] = words[..] else {
        return None;
    };
    let line = |line: &str| match line.strip_prefix("# ") {
        Some(comment) => comment
            .split_once(": ")
            .and_then(|(client, _)| client.parse().ok())
            .map(Line::Heard),
        None => (!line.trim().is_empty())
            .then(|| Line::Step(Step::parse(line).unwrap_or_else(|| panic!("no step: {line}")))),
    };
    Some((
        server.into(),
        connections.parse().ok()?,
        lines.filter_map(line).collect(),
    ))
}

/// The generator of a seed; neighbouring seeds begin far apart.
pub(crate) fn dice(seed: u64) -> SeededRandom {
    let mut dice = SeededRandom(seed.wrapping_add(1).wrapping_mul(0x9E37_79B9_7F4A_7C15));
    dice.below(1);
    dice
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_script_is_read_as_it_is_written() {
        let steps = [
            Step::new(3, "login"),
            Step {
                client: 0,
                is_hasty: true,
                messages: vec!["query SELECT 1 > 0".into(), "half 3 query BEGIN".into()],
            },
        ];
        let text = format!(
            "# seed 7\n{}\n{}\n# 3: OK\n{}\n",
            header("mariadb", 2),
            steps[0],
            steps[1]
        );
        let [first, second] = steps.map(Line::Step);
        assert_eq!(
            parse(&text),
            Some(("mariadb".into(), 2, vec![first, Line::Heard(3), second]))
        );
    }
}
