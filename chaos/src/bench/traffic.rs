//! The loads that users run, through the node and its peers.

use super::compare::{COMPARED, Cell, ROW, compared, interleaved, row};
use super::load::{Load, Query};
use super::report::Table;
use super::rig::{Duty, Field, Protocol, Rig, TlsSide, Way};

/// Loads on one rig.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Series {
    title: &'static str,
    duty: Duty,
    /// Each with whether its statements are prepared.
    queries: &'static [(Query, bool)],
    /// `None` = those of `--clients`.
    clients: Option<usize>,
}

const NO_DUTY: Duty = Duty {
    tls: None,
    connections: None,
};
const CLIENT_TLS: Duty = Duty {
    tls: Some(TlsSide::Clients),
    ..NO_DUTY
};
/// What a pooler is for.
pub(crate) const POOLING: Duty = Duty {
    connections: Some(40),
    ..NO_DUTY
};

pub(crate) const POINT_SELECTS: Series = Series {
    title: "point selects",
    duty: NO_DUTY,
    queries: &[(Query::PointSelect, false), (Query::PointSelect, true)],
    clients: None,
};
pub(crate) const CALLS: Series = Series {
    title: "calls of a function",
    queries: &[
        (Query::Call, false),
        (Query::Constant, false),
        (Query::Call, true),
        (Query::Constant, true),
    ],
    ..POINT_SELECTS
};
pub(crate) const TRANSACTIONS: Series = Series {
    title: "transactions",
    duty: NO_DUTY,
    queries: &[(Query::Transaction, true)],
    clients: Some(16),
};
pub(crate) const TLS: [Series; 2] = [
    Series {
        title: "point selects, TLS with clients",
        duty: CLIENT_TLS,
        queries: &[(Query::PointSelect, false)],
        clients: Some(16),
    },
    Series {
        title: "point selects, TLS with the server",
        duty: Duty {
            tls: Some(TlsSide::Servers),
            ..NO_DUTY
        },
        queries: &[(Query::PointSelect, false)],
        clients: Some(16),
    },
];
const PLAIN_LOGINS: Series = Series {
    title: "logins",
    duty: NO_DUTY,
    queries: &[(Query::Login, false)],
    clients: Some(4),
};
pub(crate) const LOGINS: [Series; 2] = [
    PLAIN_LOGINS,
    Series {
        title: "logins with TLS",
        duty: CLIENT_TLS,
        ..PLAIN_LOGINS
    },
];
pub(crate) const FULL_POOL: Series = Series {
    title: "point selects on 40 connections",
    duty: POOLING,
    clients: Some(128),
    ..POINT_SELECTS
};

/// The ratios of the node to the other ways, and the figures, of some cells.
pub(crate) struct Tables([Table; 2]);

impl Tables {
    pub(crate) fn new(about: &str) -> Self {
        let table =
            |title, columns| Table::new(title, &[&["statements", "clients"][..], columns].concat());
        Self([
            table(
                format!(
                    "### {about}: the node in relation to the others (CPU a query and p99: below 1 is better; q/s: above 1)"
                ),
                COMPARED,
            ),
            table(
                format!("### {about}: figures (CPU: µs of the process in between for a query)"),
                ROW,
            ),
        ])
    }

    pub(crate) fn add(&mut self, kind: &str, clients: usize, cells: &[Cell]) {
        let about = [kind.to_owned(), clients.to_string()];
        let rows = [compared(cells), cells.iter().map(row).collect()];
        for (table, rows) in self.0.iter_mut().zip(rows) {
            (rows.into_iter()).for_each(|row| table.row([about.to_vec(), row].concat()));
        }
    }

    pub(crate) fn print(&self) {
        println!("{}{}", self.0[0], self.0[1]);
    }
}

/// Measures a series and prints its tables, also what it has when a load fails.
pub(crate) fn run(
    series: Series,
    protocol: Protocol,
    field: &Field,
    clients: &[usize],
    seconds: u64,
) -> anyhow::Result<()> {
    let rig = Rig::start(protocol, field, series.duty)?;
    let about = format!("{} {}", protocol.name(), series.title);
    let mut tables = Tables::new(&about);
    let counts = series.clients.map_or(clients.to_vec(), |count| vec![count]);
    let outcome = series.queries.iter().try_for_each(|&(query, prepared)| {
        // The server alone has no such duty.
        let takes_part = |way: &&Way| {
            (way.prepared || !prepared) && (way.pid.is_some() || series.duty == NO_DUTY)
        };
        let trial = Load {
            protocol,
            query,
            prepared,
            clients: 1,
            seconds: 0,
        };
        let works = |way: &&Way| {
            let failure = rig.is_peer(way).then(|| trial.run(way).err()).flatten();
            let tell = |error: &anyhow::Error| println!("{} is left out: {error:#}", way.name);
            failure.inspect(tell).is_none()
        };
        let ways: Vec<&Way> = rig.ways.iter().filter(takes_part).filter(works).collect();
        counts.iter().try_for_each(|&clients| {
            let load = Load {
                clients,
                seconds,
                ..trial
            };
            eprintln!("{about}, {}, {clients} clients", load.kind());
            tables.add(load.kind(), clients, &interleaved(&load, &ways)?);
            Ok(())
        })
    });
    tables.print();
    outcome
}
