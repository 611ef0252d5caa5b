//! The firewall and the commands that have no SQL text. `node/tests/rules` has the statements.

use quorumsql_harness::servers::MariaDb;
use quorumsql_wire::mysql::command::byte;

use crate::raw::{PLAIN, Raw};
use crate::support::Setup;

#[test]
fn commands_that_read_or_kill_must_be_listed() {
    let server = MariaDb::start(1, &[]);
    let mut setup = Setup::sharing(server.port);
    setup.variables.firewall_enabled = true;
    let proxy = setup.start();
    let mut raw = Raw::log_in(proxy.port, PLAIN);
    for (command, body) in [
        (byte::FIELD_LIST, &b"t\0"[..]),
        (byte::PROCESS_KILL, b"\x01\0\0\0"),
        (byte::QUERY, b"KILL 1"),
    ] {
        raw.command(command, body);
        assert_eq!(raw.error(), 1148, "command {command}");
    }
    for (command, body) in [
        (byte::PING, &b""[..]),
        (byte::INIT_DB, b"demo"),
        (byte::QUERY, b"ROLLBACK"),
        (byte::RESET_CONNECTION, b""),
    ] {
        raw.command(command, body);
        raw.ok();
    }
}
