//! A PostgreSQL that asks for no password, and answers the statements of `node/monitor/src/pgsql.rs`.

use quorumsql_errors::NodeError;
use quorumsql_wire::pgsql::backend::{self, Column, TransactionStatus, oid};
use quorumsql_wire::pgsql::error_fields::ErrorFields;
use quorumsql_wire::pgsql::frame;
use quorumsql_wire::pgsql::startup::{FirstPacket, REFUSE_ENCRYPTION, decode_first_packet};

use super::pairs::{Server, host};
use super::{MAX_MESSAGE, Row, Step};

/// The position of all servers. Equal positions prove to the nodes that a failover loses nothing.
const LSN: &str = "0/3000000";

/// Answers the first message of `input`.
pub(super) fn step(
    server: &Server,
    is_logged_in: &mut bool,
    input: &[u8],
    output: &mut Vec<u8>,
) -> anyhow::Result<Step> {
    if !*is_logged_in {
        return log_in(is_logged_in, input, output);
    }
    let Some(message) = frame::decode(input, MAX_MESSAGE)? else {
        return Ok(Step::NeedsMore);
    };
    match (message.tag, message.body) {
        (b'Q', [sql @ .., 0]) => answer(server, sql, output),
        (b'X', _) => return Ok(Step::Ends),
        _ => {
            server.refuse(&input[..message.size()]);
            return Ok(Step::Ends);
        }
    }
    backend::ready_for_query(output, TransactionStatus::Idle);
    Ok(Step::Answered(message.size()))
}

fn log_in(is_logged_in: &mut bool, input: &[u8], output: &mut Vec<u8>) -> anyhow::Result<Step> {
    let Some((packet, length)) = decode_first_packet(input)? else {
        return Ok(Step::NeedsMore);
    };
    match packet {
        FirstPacket::SslRequest | FirstPacket::GssEncRequest => output.push(REFUSE_ENCRYPTION),
        FirstPacket::DirectTls | FirstPacket::Cancel { .. } => return Ok(Step::Ends),
        FirstPacket::Startup(_) => {
            *is_logged_in = true;
            backend::authentication_ok(output);
            backend::parameter_status(output, b"server_version", b"17.0");
            backend::backend_key_data(output, 1, &[0; 4]);
            backend::ready_for_query(output, TransactionStatus::Idle);
        }
    }
    Ok(Step::Answered(length))
}

fn answer(server: &Server, sql: &[u8], output: &mut Vec<u8>) {
    if sql.starts_with(b"SELECT in_recovery, ") {
        write_result(&role(server), output);
    } else if sql.is_empty() || sql.starts_with(b"SELECT 1 FROM pg_stat_activity ") {
        // The monitor asks only whether an abandoned check has a row there.
        backend::empty_query(output);
    } else if sql.starts_with(b"SELECT set_config('idle_session_timeout', ") {
        let unread = vec![("set_config", None)];
        write_result(&unread, output);
    } else {
        ErrorFields::error(NodeError::NotSupported.with(server.refuse(sql))).encode(output);
    }
}

fn role(server: &Server) -> Row {
    let role = server.role();
    let always = |value: &str| Some(value.to_owned());
    let of_standby = |value: &str| (!role.is_writer).then(|| value.to_owned());
    let wal_file = format!("{:08X}0000000000000003", role.timeline);
    let source = host(server.pair, server.other_side());
    // The nodes tell machines apart by their start times.
    let started = format!("2025-01-01 00:00:00.{:06}", server.id_of(server.side));
    vec![
        (
            "in_recovery",
            always(if role.is_writer { "f" } else { "t" }),
        ),
        ("default_read_only", None),
        ("wal_file", role.is_writer.then_some(wal_file)),
        ("lsn", always(LSN)),
        ("replayed", of_standby(LSN)),
        ("paused", of_standby("f")),
        ("replay_age", of_standby("0")),
        ("pid", of_standby("2")),
        ("status", of_standby("streaming")),
        ("received_tli", of_standby(&role.timeline.to_string())),
        ("sender_host", of_standby(&source.to_string())),
        ("sender_port", of_standby(&server.port.to_string())),
        ("slot", always("")),
        ("system_identifier", Some(format!("7{:018}", server.pair))),
        ("started", Some(started)),
        ("is_aurora", None),
    ]
}

fn write_result(row: &Row, output: &mut Vec<u8>) {
    let columns = row.iter().map(|(name, _)| Column::new(*name, oid::TEXT));
    backend::row_description(output, &Vec::from_iter(columns));
    let values = row.iter().map(|(_, it)| it.as_deref().map(str::as_bytes));
    backend::data_row(output, values);
    backend::command_complete(output, "SELECT 1");
}
