//! Writes the execution of a prepared statement, with the server's statement id, the long data and
//! the parameter types.

use std::sync::Arc;

use quorumsql_servers::backend::mysql::Backend;
use quorumsql_wire::mysql::command::byte;
use quorumsql_wire::mysql::packet::Header;
use quorumsql_wire::mysql::{PacketWriter, bulk};

use super::statements::{ClientStatement, LongData};
use crate::frontend::mysql::input::packet::CommandPacket;

/// A shorter piece of long data is copied, so that it shares a write with the packets around it.
const MIN_SHARED_PIECE: usize = 16 << 10;

/// Sends an execution with the server's statement id, preceded by its long data. Adds the parameter
/// types if the client omitted them. Returns the sequence id with which the server's response
/// starts.
pub(crate) fn send_execute(
    server: &mut Backend,
    server_id: u32,
    packet: &mut CommandPacket,
    statement: &ClientStatement,
    long_data: &LongData,
    types_follow: bool,
) -> u8 {
    if types_follow
        && long_data.of(statement.bound.id).next().is_none()
        && packet.set_statement(server_id)
    {
        packet.send_to(server);
        return packet.sequence;
    }
    send_execute_copy(
        server,
        server_id,
        packet.payload(),
        statement,
        long_data,
        types_follow,
    )
}

/// Like [`send_execute`], with new packets that are made from the client's `payload`.
pub(crate) fn send_execute_copy(
    server: &mut Backend,
    server_id: u32,
    payload: &[u8],
    statement: &ClientStatement,
    long_data: &LongData,
    types_follow: bool,
) -> u8 {
    let mut bytes = Vec::with_capacity(payload.len() + statement.types.len() + 16);
    for (parameter, data) in long_data.of(statement.bound.id) {
        for piece in data.pieces() {
            let header = Header {
                length: 1 + size_of_val(&server_id) + size_of_val(&parameter) + piece.len(),
                sequence: 0,
            };
            bytes.extend_from_slice(&header.bytes());
            bytes.push(byte::STMT_SEND_LONG_DATA);
            bytes.extend_from_slice(&server_id.to_le_bytes());
            bytes.extend_from_slice(&parameter.to_le_bytes());
            if piece.len() < MIN_SHARED_PIECE {
                bytes.extend_from_slice(piece);
            } else {
                server.link.send_bytes(&bytes);
                server.link.send_shared(Arc::clone(piece));
                bytes.clear();
            }
        }
    }
    if !bytes.is_empty() {
        // COM_STMT_SEND_LONG_DATA has no response.
        server.link.send_bytes(&std::mem::take(&mut bytes));
    }
    let mut packets = PacketWriter::new(&mut bytes, 0);
    packets.packet(|out| put_execute(payload, server_id, statement, types_follow, out));
    let answer_sequence = packets.sequence();
    server.send(&bytes);
    answer_sequence
}

/// Appends the payload of an execution to `out`, with the server's statement id and with parameter
/// types. `payload` must have passed the check of `input::prepared`.
pub(crate) fn put_execute(
    payload: &[u8],
    server_id: u32,
    statement: &ClientStatement,
    types_follow: bool,
    out: &mut Vec<u8>,
) {
    out.push(payload[0]);
    out.extend_from_slice(&server_id.to_le_bytes());
    let rest = &payload[5..];
    if types_follow {
        out.extend_from_slice(rest);
        return;
    }
    if payload[0] == byte::STMT_BULK_EXECUTE {
        return bulk::put_with_types(rest, &statement.types, out);
    }
    // Flags and iteration count (5 bytes), NULL bitmap; then the types flag, which was 0.
    let split = 5 + usize::from(statement.parameters).div_ceil(8);
    let (head, tail) = rest.split_at(split.min(rest.len()));
    out.extend_from_slice(head);
    out.push(1);
    out.extend_from_slice(&statement.types);
    out.extend_from_slice(tail.get(1..).unwrap_or_default());
}

#[cfg(test)]
mod tests {
    use std::rc::Rc;

    use quorumsql_servers::backend::mysql::prepared::StatementText;

    use super::*;

    #[test]
    fn types_are_put_in_where_the_client_left_them_out() {
        let mut statement =
            ClientStatement::new(1, StatementText::of(b"SELECT ?, ?"), Rc::default(), 2);
        statement.types = vec![3, 0, 253, 0];
        let payload = [0x17, 1, 0, 0, 0, 0, 1, 0, 0, 0, 0b10, 0, 7, 0, 0, 0];
        let mut out = Vec::new();
        put_execute(&payload, 9, &statement, false, &mut out);
        assert_eq!(
            out,
            [
                0x17, 9, 0, 0, 0, 0, 1, 0, 0, 0, 0b10, 1, 3, 0, 253, 0, 7, 0, 0, 0
            ]
        );
    }
}
