//! A MySQL 8.4 that takes any password, and answers the statements of `node/monitor/src/mysql.rs`.

use quorumsql_errors::NodeError;
use quorumsql_wire::mysql::column::{Column, End, write_columns, write_text_row};
use quorumsql_wire::mysql::command::byte;
use quorumsql_wire::mysql::handshake::{Greeting, NATIVE, SCRAMBLE_LEN};
use quorumsql_wire::mysql::{
    Capabilities, ErrPacket, OkPacket, PacketWriter, Status, charset, decode_packet,
};

use super::pairs::{Server, host};
use super::{MAX_MESSAGE, Row, Step};

/// The monitor asks for no capability that changes the format of results.
const FORMAT: Capabilities = Capabilities::PROTOCOL_41;

pub(super) fn greet(output: &mut Vec<u8>) {
    let greeting = Greeting {
        server_version: "8.4.0".into(),
        connection_id: 1,
        scramble: [b'x'; SCRAMBLE_LEN],
        capabilities: Capabilities::SERVER_DEFAULT,
        charset: charset::UTF8MB4_GENERAL_CI,
        status: Status::AUTOCOMMIT,
        plugin: NATIVE.into(),
    };
    PacketWriter::new(output, 0).packet(|out| greeting.encode(out));
}

/// Answers the first packet of `input`.
pub(super) fn step(
    server: &Server,
    is_logged_in: &mut bool,
    input: &[u8],
    output: &mut Vec<u8>,
) -> anyhow::Result<Step> {
    let Some(packet) = decode_packet(input, MAX_MESSAGE)? else {
        return Ok(Step::NeedsMore);
    };
    if !*is_logged_in {
        *is_logged_in = true;
        write_ok(&mut PacketWriter::new(output, 2));
        return Ok(Step::Answered(packet.consumed));
    }
    let packets = &mut PacketWriter::new(output, 1);
    match &packet.payload[..] {
        [byte::QUIT] => return Ok(Step::Ends),
        [byte::PING] => write_ok(packets),
        [byte::QUERY, sql @ ..] => answer(server, sql, packets),
        other => refuse(server, other, packets),
    }
    Ok(Step::Answered(packet.consumed))
}

fn answer(server: &Server, sql: &[u8], packets: &mut PacketWriter<'_>) {
    if sql.starts_with(b"SELECT @@global.read_only read_only, ") {
        write_result(&role(server), true, packets);
    } else if sql == b"SHOW REPLICA STATUS" {
        write_result(&replica_status(server), !server.role().is_writer, packets);
    } else if sql == b"SELECT @@global.sql_mode, @@global.autocommit" {
        let mode = vec![
            ("sql_mode", Some("STRICT_TRANS_TABLES".to_owned())),
            ("autocommit", Some("1".to_owned())),
        ];
        write_result(&mode, true, packets);
    } else if sql.starts_with(b"SELECT 1 FROM information_schema.processlist ") {
        write_result(&vec![("1", None)], false, packets);
    } else if sql.starts_with(b"SET lock_wait_timeout = ") {
        write_ok(packets);
    } else {
        refuse(server, sql, packets);
    }
}

fn role(server: &Server) -> Row {
    let uuid = |side| format!("00000000-0000-0000-0000-{:012x}", server.id_of(side));
    let values = [
        ("read_only", u8::from(!server.role().is_writer).to_string()),
        ("server_id", server.id_of(server.side).to_string()),
        // Equal positions prove to the nodes that a failover loses nothing.
        ("gtid_set", format!("{}:1-100", uuid(0))),
        ("hostname", host(server.pair, server.side).to_string()),
        ("port", server.port.to_string()),
        ("server_uuid", uuid(server.side)),
        ("offline_mode", "0".into()),
    ];
    values.map(|(name, value)| (name, Some(value))).into()
}

/// Only the columns that the monitor uses.
fn replica_status(server: &Server) -> Row {
    let source = server.other_side();
    let values = [
        ("Source_Host", host(server.pair, source).to_string()),
        ("Source_Port", server.port.to_string()),
        ("Source_Server_Id", server.id_of(source).to_string()),
        ("Replica_IO_Running", "Yes".into()),
        ("Replica_SQL_Running", "Yes".into()),
        ("Last_IO_Errno", "0".into()),
        ("Seconds_Behind_Source", "0".into()),
        ("Channel_Name", String::new()),
    ];
    values.map(|(name, value)| (name, Some(value))).into()
}

/// Without `has_row`, the result has only the names of the columns.
fn write_result(row: &Row, has_row: bool, packets: &mut PacketWriter<'_>) {
    let columns: Vec<Column> = row.iter().map(|(name, _)| Column::text(*name)).collect();
    write_columns(&columns, FORMAT, Status::AUTOCOMMIT, packets);
    if has_row {
        let values = row.iter().map(|(_, it)| it.as_deref().map(str::as_bytes));
        write_text_row(values, packets);
    }
    let end = End {
        status: Status::AUTOCOMMIT,
        warnings: 0,
    };
    end.write(FORMAT, packets);
}

fn write_ok(packets: &mut PacketWriter<'_>) {
    let ok = OkPacket {
        status: Status::AUTOCOMMIT,
        ..OkPacket::default()
    };
    packets.packet(|out| ok.encode(0, out));
}

fn refuse(server: &Server, request: &[u8], packets: &mut PacketWriter<'_>) {
    let error = ErrPacket::new(NodeError::NotSupported.with(server.refuse(request)));
    packets.packet(|out| error.encode(out));
}
