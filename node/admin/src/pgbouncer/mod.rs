//! The lists of PgBouncer's console, for the whole cluster (docs/start/pool-one-server.md#pgbouncers-console).
//!
//! ```text
//! each member: local ─► members (JSON) ─► the node that was asked: lists, with its settings
//! ```
//! `session/pgbouncer.rs` has the other commands.

mod columns;
mod lists;
pub(crate) mod local;
pub(crate) mod members;
pub(crate) mod settings;
mod stats;

use std::sync::Arc;

use quorumsql_sql::{Rows, SqlError};
use rusqlite::Connection;

use crate::context::Context;
use crate::parse::ConsoleList;
pub(crate) use columns::columns;
use local::Socket;
use members::Request;
use settings::Settings;

/// The PgBouncer release whose columns come first. Tools that read by position choose the columns by this version.
const VERSION: &str = "PgBouncer 1.18.0";

/// Builds a [`Row`] from values of different types.
macro_rules! row {
    ($($cell:expr),* $(,)?) => { vec![$($crate::pgbouncer::Cell::value($cell)),*] };
}
use row;

type Row = Vec<quorumsql_sql::Value>;

/// A type that converts to a value of a row.
trait Cell {
    fn value(self) -> quorumsql_sql::Value;
}

impl Cell for u64 {
    fn value(self) -> quorumsql_sql::Value {
        i64::try_from(self).unwrap_or(i64::MAX).into()
    }
}

impl Cell for &str {
    fn value(self) -> quorumsql_sql::Value {
        self.to_owned().into()
    }
}

impl<T: Cell> Cell for Option<T> {
    fn value(self) -> quorumsql_sql::Value {
        self.map_or(quorumsql_sql::Value::Null, Cell::value)
    }
}

/// A column that has no value here.
const NULL: Option<u64> = None;

/// Builds `list` for the whole cluster. The notices name the members whose rows are missing.
pub(crate) async fn show(context: &Arc<Context>, list: ConsoleList) -> Result<Rows, SqlError> {
    let mut notices = Vec::new();
    let mut traffic = async || members::rows(context, Request::Stats, &mut notices).await;
    let rows = match list {
        ConsoleList::Version => vec![row![&*format!(
            "{VERSION} (quorumsql {})",
            context.facts.build()
        )]],
        ConsoleList::Config => Settings::read(context).await?.config(),
        ConsoleList::State => lists::state(&context.dataplane.paused()),
        ConsoleList::Stats => stats::stats(&traffic().await),
        ConsoleList::StatsTotals => stats::stats_totals(&traffic().await),
        ConsoleList::StatsAverages => stats::stats_averages(&traffic().await),
        ConsoleList::Totals => stats::totals(&traffic().await),
        ConsoleList::Clients
        | ConsoleList::Servers
        | ConsoleList::Sockets
        | ConsoleList::ActiveSockets => sockets(context, list, &mut notices).await?,
        ConsoleList::Pools | ConsoleList::Databases | ConsoleList::Users | ConsoleList::Lists => {
            let pools = lists::merge(members::rows(context, Request::Pools, &mut notices).await);
            let settings = Settings::read(context).await?;
            match list {
                ConsoleList::Pools => lists::pools(&pools, &settings),
                ConsoleList::Databases => lists::databases(&pools, &settings),
                ConsoleList::Users => lists::users(&pools, &settings),
                _ => lists::counts(&pools, &settings),
            }
        }
        ConsoleList::DnsHosts => {
            lists::dns_hosts(members::rows(context, Request::DnsHosts, &mut notices).await)
        }
        // A node has no zone checks, slab allocator or peering connections.
        ConsoleList::DnsZones | ConsoleList::Mem | ConsoleList::Peers | ConsoleList::PeerPools => {
            Vec::new()
        }
    };
    Ok(Rows {
        columns: columns(list),
        rows,
        notices,
    })
}

async fn sockets(
    context: &Arc<Context>,
    list: ConsoleList,
    notices: &mut Vec<String>,
) -> Result<Vec<Row>, SqlError> {
    let mut sockets = Vec::new();
    if list != ConsoleList::Servers {
        sockets = members::rows(context, Request::Clients, notices).await;
    }
    if list != ConsoleList::Clients {
        sockets.extend(members::rows::<Socket>(context, Request::Servers, notices).await);
    }
    if list == ConsoleList::ActiveSockets {
        sockets.retain(Socket::is_in_use);
    }
    let has_buffers = matches!(list, ConsoleList::Sockets | ConsoleList::ActiveSockets);
    let render = move |_: &Context, clock: &mut Connection| {
        Ok(lists::sockets(clock, &sockets, has_buffers)?)
    };
    context.read(None, render).await
}
