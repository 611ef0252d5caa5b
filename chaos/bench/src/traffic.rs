//! The loads that users run, through the node and through other proxies.

use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::{Args, ValueEnum};

use super::compare;
use super::load::{Load, Query};
use super::rig::{DIRECT, Duty, Field, Protocol, Rig, Role, TlsSide, Way};
use super::rounds::Limits;

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
enum Statements {
    Text,
    Prepared,
}

/// The loads of a series that are selected to run.
#[derive(Args, Debug)]
pub(crate) struct Selection {
    /// Numbers of clients, up to 400 each [default: 8 in the part shapes, 4 in transactions, 32 in replicas, 1,16,64 in split, 1,16,64,256 for point selects].
    #[arg(long, value_delimiter = ',', value_parser = clap::value_parser!(u16).range(1..=400))]
    clients: Vec<u16>,
    /// Only loads with this kind of statements, in the parts from mysql to full-pool.
    #[arg(long)]
    statements: Option<Statements>,
    /// Only loads of this protocol, in the parts from shapes to pipelining.
    #[arg(long, value_parser = protocol_named())]
    protocol: Option<Protocol>,
}

pub(crate) fn protocol_named() -> impl TypedValueParser<Value = Protocol> {
    PossibleValuesParser::new(Protocol::BOTH.map(Protocol::name)).map(|name| match &*name {
        "mysql" => Protocol::Mysql,
        _ => Protocol::Pgsql,
    })
}

impl Selection {
    pub(crate) fn includes(&self, protocol: Protocol) -> bool {
        self.protocol.is_none_or(|only| only == protocol)
    }

    /// The numbers of `--clients`, or else `usual`.
    pub(crate) fn clients_or<'a>(&'a self, usual: &'a [u16]) -> &'a [u16] {
        if self.clients.is_empty() {
            usual
        } else {
            &self.clients
        }
    }
}

/// Loads on one rig.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Series {
    title: &'static str,
    duty: Duty,
    /// Each query, and whether the statements are prepared.
    queries: &'static [(Query, bool)],
    /// With `None`, `--clients` decides.
    clients: Option<u16>,
}

const NO_DUTY: Duty = Duty {
    tls: None,
    connections: None,
    has_rsa_key: false,
};
const CLIENT_TLS: Duty = Duty {
    tls: Some(TlsSide::Clients),
    ..NO_DUTY
};
/// The typical job of a pooler: few server connections for many clients.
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
pub(crate) const READ_WRITE: Series = Series {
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
pub(crate) const LOGINS: [Series; 3] = [
    PLAIN_LOGINS,
    Series {
        title: "logins with TLS and ECDSA P-256",
        duty: CLIENT_TLS,
        ..PLAIN_LOGINS
    },
    Series {
        title: "logins with TLS and RSA-2048",
        duty: Duty {
            has_rsa_key: true,
            ..CLIENT_TLS
        },
        ..PLAIN_LOGINS
    },
];
pub(crate) const FULL_POOL: Series = Series {
    title: "point selects on 40 connections",
    duty: POOLING,
    clients: Some(128),
    ..POINT_SELECTS
};

/// Measures and prints the selected loads of a series.
pub(crate) fn run(
    series: Series,
    protocol: Protocol,
    field: &Field,
    selection: &Selection,
    limits: Limits,
) -> anyhow::Result<()> {
    if !selection.includes(protocol) {
        return Ok(());
    }
    let rig = Rig::start(protocol, field, series.duty)?;
    let selected = selection.clients_or(&[1, 16, 64, 256]);
    let counts = (series.clients).map_or(selected.to_vec(), |count| vec![count]);
    // The server alone has no duty.
    let has_direct = series.duty == NO_DUTY && field.includes(DIRECT);
    for &(query, prepared) in series.queries {
        let is_other_kind = |kind| prepared != (kind == Statements::Prepared);
        if selection.statements.is_some_and(is_other_kind) {
            continue;
        }
        let ways: Vec<&Way> = (rig.ways.iter())
            .filter(|way| way.prepared || !prepared)
            .filter(|way| way.role != Role::Direct || has_direct)
            .collect();
        for &clients in &counts {
            let load = Load {
                protocol,
                query,
                prepared,
                clients: clients.into(),
                seconds: limits.seconds,
            };
            let name = protocol.title();
            let kind = load.kind();
            let title = format!("{name} {}, {kind}, {clients} clients", series.title);
            compare::run(&title, &load, &ways, limits)?;
        }
    }
    Ok(())
}
