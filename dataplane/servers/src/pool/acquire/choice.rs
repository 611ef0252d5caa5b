//! Server selection for hostgroups that balance by more than weight. The functions are pure.
//!
//! ```text
//! usable servers ─► slow start ─► the node's zone ─► least connections or latency ─► by weight
//! ```
//! Each step keeps the best of the servers that the previous step left, and never removes all.

use std::time::Duration;

use quorumsql_config::{Balance, ServerChoice};

use super::pick::pick;

/// The [`Contender::warmth`] of a server that has finished its slow start.
const WARM: u64 = 1024;

/// The current figures of one usable server.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Contender {
    /// The server's index among the hostgroup's candidates.
    pub(crate) index: usize,
    pub(crate) weight: u32,
    /// Time since the server came back into service.
    pub(crate) back_for: Duration,
    /// The server is in this node's zone.
    pub(crate) is_near: bool,
    /// This node's connections that are in use or being opened.
    pub(crate) busy: u64,
    /// The monitor's last ping time; 0 if unknown.
    pub(crate) latency_us: u64,
}

impl Contender {
    /// The progress of the server's slow start, from 0 to [`WARM`].
    fn warmth(&self, slow_start: Duration) -> u64 {
        let part =
            (self.back_for.as_micros() * u128::from(WARM)).checked_div(slow_start.as_micros());
        part.map_or(WARM, |part| part.min(WARM.into()) as u64)
    }
}

/// Returns the `index` of the chosen server. `random` must be uniform over all 64-bit numbers.
pub(crate) fn choose(
    choice: &ServerChoice,
    mut servers: Vec<Contender>,
    random: u64,
) -> Option<usize> {
    // A server that is a quarter warm takes part in a quarter of the choices. If all are equally
    // cold, as after a start, the shared threshold treats them alike.
    let threshold = random % WARM;
    prefer(&mut servers, |one| {
        one.warmth(choice.slow_start) > threshold
    });
    prefer(&mut servers, |one| one.is_near);
    if (1..=servers.len()).contains(&choice.latency_aware_from) {
        let measured = servers.iter().filter(|one| one.latency_us > 0).count() as u64;
        let sum: u64 = servers.iter().map(|one| one.latency_us).sum();
        prefer(&mut servers, |one| one.latency_us * measured <= sum);
    }
    match choice.balance {
        Balance::Weight => {}
        Balance::LeastConnections => {
            let load = |one: &Contender| (one.busy << 32) / u64::from(one.weight.max(1));
            let least = servers.iter().map(load).min();
            prefer(&mut servers, |one| Some(load(one)) == least);
        }
        Balance::Latency(window) => {
            prefer(&mut servers, |one| one.latency_us > 0);
            let fastest = servers.iter().map(|one| one.latency_us).min()?;
            let limit = fastest + window.as_micros() as u64;
            prefer(&mut servers, |one| one.latency_us <= limit);
        }
    }
    let chosen = pick(servers.len(), |at| servers[at].weight, random / WARM)?;
    Some(servers[chosen].index)
}

/// Keeps the servers that are `wanted`, if there are any.
fn prefer(servers: &mut Vec<Contender>, wanted: impl Fn(&Contender) -> bool) {
    if servers.iter().any(&wanted) {
        servers.retain(wanted);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Weight, seconds back in service, whether in the node's zone, busy connections, latency.
    type Row = (u32, u64, bool, u64, u64);

    /// Each server's share of all choices, in percent.
    fn shares<const N: usize>(balance: Balance, rows: [Row; N]) -> [u64; N] {
        let choice = ServerChoice {
            balance,
            slow_start: Duration::from_secs(8),
            ..ServerChoice::default()
        };
        let contender = |(index, (weight, seconds, is_near, busy, latency_us))| Contender {
            index,
            weight,
            back_for: Duration::from_secs(seconds),
            is_near,
            busy,
            latency_us,
        };
        let servers: Vec<_> = rows.into_iter().enumerate().map(contender).collect();
        let mut counts = [0; N];
        let rounds = 4 * WARM;
        for random in 0..rounds {
            counts[choose(&choice, servers.clone(), random).unwrap()] += 1;
        }
        counts.map(|count| count * 100 / rounds)
    }

    #[test]
    fn each_step_keeps_the_best_and_weights_divide_the_rest() {
        use Balance::{LeastConnections as Least, Weight};
        let latency = Balance::Latency(Duration::from_micros(500));
        let far = (1, 9, false, 0, 0);
        let near = (1, 9, true, 0, 0);
        let cases: [(&str, Balance, [Row; 2], [u64; 2]); 14] = [
            ("weights", Weight, [(3, 9, false, 7, 0), far], [75, 25]),
            ("zone", Weight, [(3, 9, false, 0, 0), near], [0, 100]),
            (
                "zone before load",
                Least,
                [far, (1, 9, true, 5, 0)],
                [0, 100],
            ),
            ("fewer", Least, [(1, 9, false, 1, 0), far], [0, 100]),
            (
                "for its weight",
                Least,
                [(3, 9, false, 5, 0), (1, 9, false, 2, 0)],
                [100, 0],
            ),
            ("both idle", Least, [(3, 9, false, 0, 0), far], [75, 25]),
            (
                "faster",
                latency,
                [(1, 9, false, 0, 701), (1, 9, false, 0, 200)],
                [0, 100],
            ),
            (
                "in the window",
                latency,
                [(1, 9, false, 0, 700), (1, 9, false, 0, 200)],
                [50, 50],
            ),
            (
                "not measured",
                latency,
                [far, (1, 9, false, 0, 9000)],
                [0, 100],
            ),
            ("just back", Weight, [(1, 0, false, 0, 0), far], [0, 100]),
            ("half warm", Weight, [(1, 4, false, 0, 0), far], [25, 75]),
            (
                "cold and idle",
                Least,
                [(1, 2, false, 0, 0), (1, 9, false, 9, 0)],
                [25, 75],
            ),
            ("cold and near", Weight, [(1, 2, true, 0, 0), far], [25, 75]),
            (
                "all cold",
                Weight,
                [(1, 2, true, 0, 0), (1, 2, false, 0, 0)],
                [100, 0],
            ),
        ];
        for (name, balance, rows, expected) in cases {
            assert_eq!(shares(balance, rows), expected, "{name}");
        }
        assert_eq!(choose(&ServerChoice::default(), Vec::new(), 7), None);
    }

    #[test]
    fn among_enough_servers_the_slow_ones_are_left_out() {
        let contender = |(index, latency_us)| Contender {
            index,
            weight: 1,
            back_for: Duration::ZERO,
            is_near: false,
            busy: 0,
            latency_us,
        };
        let servers: Vec<_> = [100, 900, 200]
            .into_iter()
            .enumerate()
            .map(contender)
            .collect();
        for (latency_aware_from, takes_slow) in [(0, true), (3, false), (4, true)] {
            let choice = ServerChoice {
                latency_aware_from,
                ..ServerChoice::default()
            };
            let chosen = [0, 1, 2].map(|turn| choose(&choice, servers.clone(), turn * WARM));
            assert!(chosen.contains(&Some(0)) && chosen.contains(&Some(2)));
            assert_eq!(chosen.contains(&Some(1)), takes_slow);
        }
    }
}
