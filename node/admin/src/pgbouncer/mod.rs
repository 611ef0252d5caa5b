//! What PgBouncer's console shows, for the whole cluster (docs/start/from-pgbouncer.md#pgbouncers-console).
//!
//! ```text
//! each member: local ─► members (JSON) ─► the node that was asked: lists, with its settings
//! ```
//! Columns and types are those of PgBouncer 1.18. `session/pgbouncer.rs` has the other commands.

mod lists;
pub(crate) mod local;
pub(crate) mod members;
pub(crate) mod settings;

use std::sync::Arc;

use quorumsql_sql::{Column, ColumnKind, Rows, SqlError};
use rusqlite::Connection;

use crate::context::Context;
use crate::parse::ConsoleList;
use members::Request;
use settings::Settings;

/// The release whose console this is. Tools choose their columns by it.
const VERSION: &str = "PgBouncer 1.18.0";

/// Those of `SHOW CLIENTS` and `SHOW SERVERS`.
const SOCKETS: &str = "type user database state addr port:int local_addr local_port:int connect_time request_time wait:int \
                       wait_us:int close_needed:int ptr link remote_pid:int tls application_name";

/// A row of values of any types that become a `Value`.
macro_rules! row {
    ($($cell:expr),* $(,)?) => { vec![$($crate::pgbouncer::Cell::value($cell)),*] };
}
use row;

type Row = Vec<quorumsql_sql::Value>;

/// What can stand in a row.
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

pub(crate) fn columns(list: ConsoleList) -> Vec<Column> {
    let names = match list {
        ConsoleList::Pools => {
            "database user cl_active:int cl_waiting:int cl_active_cancel_req:int cl_waiting_cancel_req:int sv_active:int \
             sv_active_cancel:int sv_being_canceled:int sv_idle:int sv_used:int sv_tested:int sv_login:int maxwait:int \
             maxwait_us:int pool_mode"
        }
        // The last is PgBouncer's before 1.8. Debian's exporter does not start without it.
        ConsoleList::Stats => {
            "database total_xact_count:numeric total_query_count:numeric total_received:numeric total_sent:numeric \
             total_xact_time:numeric total_query_time:numeric total_wait_time:numeric avg_xact_count:numeric \
             avg_query_count:numeric avg_recv:numeric avg_sent:numeric avg_xact_time:numeric avg_query_time:numeric \
             avg_wait_time:numeric total_requests:numeric"
        }
        ConsoleList::Clients | ConsoleList::Servers => SOCKETS,
        ConsoleList::Databases => {
            "name host port:int database force_user pool_size:int min_pool_size:int reserve_pool:int pool_mode \
             max_connections:int current_connections:int paused:int disabled:int"
        }
        ConsoleList::Lists => "list items:int",
        ConsoleList::Config => "key value default changeable",
        ConsoleList::Version => "version",
    };
    let column = |text: &str| {
        let (name, kind) = match text.split_once(':') {
            None => (text, ColumnKind::Text),
            Some((name, "int")) => (name, ColumnKind::Int4),
            Some((name, _)) => (name, ColumnKind::Numeric),
        };
        Column {
            name: name.into(),
            kind,
        }
    };
    names.split(' ').map(column).collect()
}

/// Its notices name the members whose part is missing.
pub(crate) async fn show(context: &Arc<Context>, list: ConsoleList) -> Result<Rows, SqlError> {
    let mut notices = Vec::new();
    let rows = match list {
        ConsoleList::Version => vec![row![&*format!(
            "{VERSION} (quorumsql {})",
            context.facts.build()
        )]],
        ConsoleList::Config => Settings::read(context).await?.config(),
        ConsoleList::Stats => {
            lists::stats(members::rows(context, Request::Stats, &mut notices).await)
        }
        ConsoleList::Clients | ConsoleList::Servers => {
            let request = if list == ConsoleList::Clients {
                Request::Clients
            } else {
                Request::Servers
            };
            let sockets = members::rows(context, request, &mut notices).await;
            let render =
                move |_: &Context, clock: &mut Connection| Ok(lists::sockets(clock, &sockets)?);
            context.read(None, render).await?
        }
        ConsoleList::Pools | ConsoleList::Databases | ConsoleList::Lists => {
            let pools = lists::merge(members::rows(context, Request::Pools, &mut notices).await);
            let settings = Settings::read(context).await?;
            match list {
                ConsoleList::Pools => lists::pools(&pools, &settings),
                ConsoleList::Databases => lists::databases(&pools, &settings),
                _ => lists::counts(&pools, &settings),
            }
        }
    };
    Ok(Rows {
        columns: columns(list),
        rows,
        notices,
    })
}
