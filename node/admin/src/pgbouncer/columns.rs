//! The columns of the console's lists.
//!
//! Each list begins with the columns of PgBouncer 1.18, in that order, for scripts that read by
//! position. The columns that PgBouncer has added up to 1.25 follow.

use quorumsql_sql::{Column, ColumnKind};

use crate::parse::ConsoleList;

const SOCKETS: &str = "type user database state addr port:int local_addr local_port:int connect_time request_time wait:int \
                       wait_us:int close_needed:int ptr link remote_pid:int tls application_name";
/// Positions in PgBouncer's buffers, which only `SHOW SOCKETS` has.
pub(super) const BUFFERS: &str = "recv_pos:int pkt_pos:int pkt_remain:int send_pos:int send_remain:int pkt_avail:int send_avail:int";
const LATER_SOCKETS: &str = "replication prepared_statements:int id:int";

pub(crate) fn columns(list: ConsoleList) -> Vec<Column> {
    let parts: &[&str] = match list {
        ConsoleList::Pools => &[
            "database user cl_active:int cl_waiting:int cl_active_cancel_req:int cl_waiting_cancel_req:int sv_active:int \
             sv_active_cancel:int sv_being_canceled:int sv_idle:int sv_used:int sv_tested:int sv_login:int maxwait:int \
             maxwait_us:int pool_mode load_balance_hosts",
        ],
        // `total_requests` dates from before PgBouncer 1.8, but Debian's exporter needs the column
        // to start.
        ConsoleList::Stats => &[
            "database total_xact_count:numeric total_query_count:numeric total_received:numeric total_sent:numeric \
             total_xact_time:numeric total_query_time:numeric total_wait_time:numeric avg_xact_count:numeric \
             avg_query_count:numeric avg_recv:numeric avg_sent:numeric avg_xact_time:numeric avg_query_time:numeric \
             avg_wait_time:numeric total_requests:numeric total_server_assignment_count:numeric \
             total_client_parse_count:numeric total_server_parse_count:numeric total_bind_count:numeric \
             avg_server_assignment_count:numeric avg_client_parse_count:numeric avg_server_parse_count:numeric \
             avg_bind_count:numeric",
        ],
        ConsoleList::StatsTotals | ConsoleList::StatsAverages => &[
            "database xact_count:numeric query_count:numeric bytes_received:numeric bytes_sent:numeric \
             xact_time:numeric query_time:numeric wait_time:numeric server_assignment_count:numeric",
            if list == ConsoleList::StatsTotals {
                "client_parse_count:numeric server_parse_count:numeric bind_count:numeric"
            } else {
                "avg_client_parse_count:numeric avg_server_parse_count:numeric avg_bind_count:numeric"
            },
        ],
        ConsoleList::Totals => &["name value:numeric"],
        ConsoleList::Clients | ConsoleList::Servers => &[SOCKETS, LATER_SOCKETS],
        ConsoleList::Sockets | ConsoleList::ActiveSockets => &[SOCKETS, BUFFERS, LATER_SOCKETS],
        // PgBouncer 1.24 renamed `reserve_pool` to `reserve_pool_size`. The exporter of
        // prometheus-community reads both into one metric, and fails on a list that has both.
        ConsoleList::Databases => &[
            "name host port:int database force_user pool_size:int min_pool_size:int reserve_pool:int pool_mode \
             max_connections:int current_connections:int paused:int disabled:int server_lifetime:int \
             load_balance_hosts max_client_connections:int current_client_connections:int",
        ],
        ConsoleList::Users => &[
            "name pool_mode pool_size reserve_pool_size max_user_connections:int current_connections:int \
             max_user_client_connections:int current_client_connections:int",
        ],
        ConsoleList::Lists => &["list items:int"],
        ConsoleList::Config => &["key value default changeable"],
        ConsoleList::State => &["key value"],
        ConsoleList::Version => &["version"],
        ConsoleList::DnsHosts => &["hostname ttl:bigint addrs"],
        ConsoleList::DnsZones => &["zonename serial:bigint count:int"],
        ConsoleList::Mem => &["name size:int used:int free:int memtotal:int"],
        ConsoleList::Peers => &["peer_id:int host port:int pool_size:int"],
        ConsoleList::PeerPools => &[
            "peer_id:int cl_active_cancel_req:int cl_waiting_cancel_req:int sv_active_cancel:int sv_login:int",
        ],
    };
    let column = |text: &str| {
        let (name, kind) = match text.split_once(':') {
            None => (text, ColumnKind::Text),
            Some((name, "int")) => (name, ColumnKind::Int4),
            Some((name, "bigint")) => (name, ColumnKind::Integer),
            Some((name, _)) => (name, ColumnKind::Numeric),
        };
        Column {
            name: name.into(),
            kind,
        }
    };
    let names = parts.iter().flat_map(|part| part.split(' '));
    names.map(column).collect()
}
