//! Prepared statements at the protocol's limits, each executed on a connection that has not seen it.

use quorumsql_config::UserSharing;
use quorumsql_harness::servers::MariaDb;
use quorumsql_harness::wire::mysql::{Client, PLAIN};
use quorumsql_wire::mysql::column::kind;

use crate::support::{Setup, end_connections};

/// `server` must accept packets of 32 MiB.
pub(crate) fn prepared_statements_run_on_a_new_connection(server: &MariaDb) {
    let setup = || Setup {
        sharing: UserSharing::Always,
        ..Setup::sharing(server.port)
    };
    let proxy = setup().start();
    let mut raw = Client::log_in(proxy.port, PLAIN);
    let count = usize::from(u16::MAX);
    let most_parameters = format!("SELECT 0 IN ({}) OR 1", vec!["?"; count].join(","));
    let numbers = values(kind::LONG, count, &7_i32.to_le_bytes());
    let column = |number| format!("1 AS {}{number}", "c".repeat(250));
    let columns: Vec<_> = (0..4096).map(column).collect();
    let most_columns = format!("SELECT {}", columns.join(","));
    let two_packets = format!("SELECT LENGTH('{}') > 0", "x".repeat(17 << 20));
    for (sql, values, columns) in [
        (most_parameters, numbers, 1),
        (most_columns, Vec::new(), 4096),
        (two_packets, Vec::new(), 1),
    ] {
        let id = raw.prepare(&sql).statement;
        end_connections(server);
        raw.execute(id, 0, &values);
        assert_eq!(only_row(&mut raw).0, columns);
    }

    // A server limits each parameter's long data, and not their sum.
    let mut small_packets = setup();
    small_packets.variables.max_allowed_packet = 1 << 20;
    let proxy = small_packets.start();
    let mut raw = Client::log_in(proxy.port, PLAIN);
    let sum = ["LENGTH(?)"; 8].join("+");
    let id = raw.prepare(&format!("SELECT CONCAT({sum})")).statement;
    (0..8).for_each(|parameter| raw.long_data(id, parameter, &vec![b'x'; 1_000_000]));
    end_connections(server);
    raw.execute(id, 0, &values(kind::BLOB, 8, b""));
    assert!(only_row(&mut raw).1.ends_with(b"8000000"));
}

/// The NULL bitmap, the types and the values of `count` equal parameters.
fn values(kind: u8, count: usize, value: &[u8]) -> Vec<u8> {
    let nulls = vec![0; count.div_ceil(8)];
    [nulls, vec![1], [kind, 0].repeat(count), value.repeat(count)].concat()
}

/// The number of columns of a result, and its only row.
fn only_row(raw: &mut Client) -> (usize, Vec<u8>) {
    let first = raw.packet();
    assert_ne!(first[0], 0xff, "{}", String::from_utf8_lossy(&first));
    let (columns, _) = raw.until_eof();
    let row = raw.packet();
    assert_eq!(raw.until_eof().0, 0);
    (columns, row)
}
