//! A plain client of the MySQL protocol that shows every packet, byte by byte.
//!
//! Ids of the connection and of statements, and reports of session state, are decoded so that
//! `differences.rs` can name them. Everything else is the raw packet, with the sequence id.

use std::collections::HashMap;

use anyhow::bail;
use quorumsql_harness::wire::mysql::{self, EOF, ERR, Login, MULTI, OK, Packet};
use quorumsql_wire::mysql::command::byte;
use quorumsql_wire::mysql::reader::Reader;
use quorumsql_wire::mysql::response::PrepareOk;
use quorumsql_wire::mysql::writer::Put as _;
use quorumsql_wire::mysql::{Capabilities, EofPacket, OkPacket, Status};
use serde_json::{Value, json};

use super::hex;
use super::mysql_values::{bytes_of, is_text, value};
use crate::cases::{Parameter, Step};
use crate::node::Target;

/// The kinds of step that this client supports.
pub(crate) const KINDS: &[&str] = &[
    "query",
    "prepare",
    "fetch",
    "long_data",
    "ping",
    "reset",
    "keep",
    "run",
    "forget",
    "init_db",
    "field_list",
    "set_option",
];

/// Rows of a result that are shown one by one; the others are shown as one.
const SHOWN: usize = 30;

const BASIC: Capabilities = MULTI.with(Capabilities::LONG_FLAG);

/// A client that hears of session state, or not. With it, results end with OK packets instead of EOF packets.
pub(crate) struct Client<const HEARS_STATE: bool> {
    wire: mysql::Client,
    capabilities: Capabilities,
    kept: HashMap<String, PrepareOk>,
}

impl<const HEARS_STATE: bool> super::Client for Client<HEARS_STATE> {
    fn connect(target: &Target) -> anyhow::Result<(Self, Value)> {
        let (mut wire, greeting) = mysql::Client::connect((target.host.as_str(), target.port))?;
        let capabilities = if HEARS_STATE {
            BASIC
                .with(Capabilities::DEPRECATE_EOF)
                .with(Capabilities::SESSION_TRACK)
        } else {
            BASIC
        };
        let login = Login {
            capabilities,
            max_packet: 64 << 20,
            ..Login::DEMO
        };
        let ok = wire.authenticate(&greeting, &login)?;
        let client = Self {
            wire,
            capabilities,
            kept: HashMap::new(),
        };
        let facts = json!({
            "server_version": greeting.server_version, "connection_id": greeting.connection_id, "server_charset": greeting.charset,
            "status": greeting.status.0, "server_capabilities": greeting.capabilities.0, "server_plugin": greeting.plugin,
        });
        let (shown, _) = client.ok(&client.without_signature(ok)?)?;
        // The sequence id of this packet depends on the plugin.
        Ok((client, json!([facts, { "ok": shown[1] }])))
    }

    fn step(&mut self, step: &Step, results: &mut Vec<Value>) -> anyhow::Result<()> {
        let text = step.sql.as_bytes();
        match step.kind.as_str() {
            "query" => self.command(byte::QUERY, text, results),
            "init_db" => self.command(byte::INIT_DB, text, results),
            "set_option" => self.command(byte::SET_OPTION, &[step.size as u8, 0], results),
            "field_list" => self.field_list(&[text, b"\0"].concat(), results),
            "ping" => self.command(byte::PING, &[], results),
            "reset" => self.command(byte::RESET_CONNECTION, &[], results),
            "keep" => {
                let prepared = self.prepare(text, results)?;
                self.kept.insert(step.name.clone(), prepared);
                Ok(())
            }
            "run" => match self.kept.get(&step.name) {
                Some(prepared) => self.execute(*prepared, step, results),
                None => bail!("it could not be prepared"),
            },
            "forget" => match self.kept.remove(&step.name) {
                Some(prepared) => self.forget(prepared),
                None => Ok(()),
            },
            _ => {
                let prepared = self.prepare(text, results)?;
                let done = if step.kind == "fetch" {
                    self.fetch(prepared, step.size, results)
                } else {
                    self.execute(prepared, step, results)
                };
                self.forget(prepared)?;
                done
            }
        }
    }

    fn close(mut self) {
        let _goodbye = self.wire.send(byte::QUIT, &[]);
        let _end = self.wire.receive_or_end();
    }
}

impl<const HEARS_STATE: bool> Client<HEARS_STATE> {
    /// Sends a command and reads all results.
    fn command(
        &mut self,
        command: u8,
        body: &[u8],
        results: &mut Vec<Value>,
    ) -> anyhow::Result<()> {
        self.wire.send(command, body)?;
        while self.result(results)?.contains(Status::MORE_RESULTS) {}
        Ok(())
    }

    /// Reads one result and returns the status. A cursor's rows come later.
    fn result(&mut self, results: &mut Vec<Value>) -> anyhow::Result<Status> {
        let first = self.wire.receive()?;
        match first.payload.first() {
            Some(&ERR) => bail!("{}", show(&first)),
            Some(&OK) => {
                let (shown, status) = self.ok(&first)?;
                results.push(json!({ "ok": shown }));
                Ok(status)
            }
            Some(&EOF) => self.end(&first, results),
            _ => {
                let count = Reader::new(&first.payload).lenenc("column count")?;
                let mut packets = vec![show(&first)];
                for _ in 0..count {
                    packets.push(show(&self.wire.receive()?));
                }
                results.push(json!({ "columns": packets }));
                if !HEARS_STATE {
                    let end = self.wire.receive()?;
                    let status = self.end(&end, results)?;
                    if status.contains(Status::CURSOR_EXISTS) {
                        return Ok(status);
                    }
                }
                self.rows(results)
            }
        }
    }

    /// Reads all rows of a result.
    fn rows(&mut self, results: &mut Vec<Value>) -> anyhow::Result<Status> {
        let mut shown = Vec::new();
        let mut others = Vec::new();
        let mut count = 0;
        let end = loop {
            let packet = self.wire.receive()?;
            if is_error(&packet) || ends_rows(&packet) {
                break packet;
            }
            count += 1;
            if count <= SHOWN {
                shown.push(show(&packet));
            } else {
                others.push(packet.sequence);
                others.extend(packet.payload);
            }
        };
        results.push(json!({ "rows": shown, "count": count, "others": hex(&others) }));
        if is_error(&end) {
            bail!("{}", show(&end));
        }
        self.end(&end, results)
    }

    /// Handles the packet that ends columns or rows.
    fn end(&self, packet: &Packet, results: &mut Vec<Value>) -> anyhow::Result<Status> {
        if HEARS_STATE {
            let (shown, status) = self.ok(packet)?;
            results.push(json!({ "end": shown }));
            return Ok(status);
        }
        let eof = EofPacket::decode(&packet.payload)?;
        let mut rest = Vec::new();
        EofPacket {
            status: eof.status.without(Status::SESSION_STATE_CHANGED),
            ..eof
        }
        .encode(&mut rest);
        let changed = eof.status.contains(Status::SESSION_STATE_CHANGED);
        results.push(json!({ "end": [packet.sequence, hex(&rest), { "session_state": changed }] }));
        Ok(eof.status)
    }

    /// MariaDB 11.4 and later vouch for their certificate in the text of a login's OK packet, by a
    /// hash that is another at each login. A node has no such text.
    fn without_signature(&self, mut packet: Packet) -> anyhow::Result<Packet> {
        let ok = OkPacket::decode(&packet.payload, self.capabilities)?;
        if let [1, hash @ ..] = ok.info
            && hash.len() == 64
        {
            let mut payload = Vec::new();
            OkPacket { info: &[], ..ok }.encode(packet.payload[0], &mut payload);
            packet.payload = payload;
        }
        Ok(packet)
    }

    /// Shows an OK packet raw, except for the session state at the end, which is decoded.
    fn ok(&self, packet: &Packet) -> anyhow::Result<(Value, Status)> {
        let ok = OkPacket::decode(&packet.payload, self.capabilities)?;
        if !HEARS_STATE {
            return Ok((show(packet), ok.status));
        }
        let mut rest = packet.payload.clone();
        if ok.status.contains(Status::SESSION_STATE_CHANGED) {
            rest.clear();
            OkPacket { state: &[], ..ok }.encode(packet.payload[0], &mut rest);
        }
        Ok((
            json!([packet.sequence, hex(&rest), { "session_state": hex(ok.state) }]),
            ok.status,
        ))
    }

    fn prepare(&mut self, sql: &[u8], results: &mut Vec<Value>) -> anyhow::Result<PrepareOk> {
        self.wire.send(byte::STMT_PREPARE, sql)?;
        let first = self.wire.receive()?;
        if is_error(&first) {
            bail!("{}", show(&first));
        }
        let prepared = PrepareOk::decode(&first.payload)?;
        let mut packets = vec![
            json!([first.sequence, hex(&first.payload[5..]), { "statement_id": prepared.statement }]),
        ];
        for count in [prepared.parameters, prepared.columns] {
            let ends = u16::from(count > 0 && !HEARS_STATE);
            for _ in 0..count + ends {
                packets.push(show(&self.wire.receive()?));
            }
        }
        results.push(json!({ "prepared": packets }));
        Ok(prepared)
    }

    /// Runs a statement with each set. Types are sent once and again when they change, as clients do.
    fn execute(
        &mut self,
        prepared: PrepareOk,
        step: &Step,
        results: &mut Vec<Value>,
    ) -> anyhow::Result<()> {
        let mut told = Vec::new();
        for set in &step.sets {
            if step.kind == "long_data" {
                self.long_data(prepared, set, step.size as usize)?;
            }
            let is_long = |parameter: &Parameter| step.kind == "long_data" && is_text(parameter);
            let mut nulls = vec![0; set.len().div_ceil(8)];
            let mut types = Vec::new();
            let mut values = Vec::new();
            for (at, parameter) in set.iter().enumerate() {
                if parameter.0 == "null" {
                    nulls[at / 8] |= 1 << (at % 8);
                }
                let type_byte = value(parameter, is_long(parameter), &mut values)?;
                types.extend([type_byte, 0]);
            }
            let mut body = head(prepared, 0);
            if !set.is_empty() {
                body.extend(nulls);
                body.push(u8::from(types != told));
                if types != told {
                    body.extend(&types);
                }
                body.extend(values);
            }
            told = types;
            self.command(byte::STMT_EXECUTE, &body, results)?;
        }
        Ok(())
    }

    /// Sends texts and bytes in pieces of `size`.
    fn long_data(
        &mut self,
        prepared: PrepareOk,
        set: &[Parameter],
        size: usize,
    ) -> anyhow::Result<()> {
        for (at, parameter) in set
            .iter()
            .enumerate()
            .filter(|(_, parameter)| is_text(parameter))
        {
            for piece in bytes_of(parameter)?.chunks(size) {
                let mut body = Vec::new();
                body.u32(prepared.statement);
                body.u16(u16::try_from(at)?);
                body.extend_from_slice(piece);
                self.wire.send(byte::STMT_SEND_LONG_DATA, &body)?;
            }
        }
        Ok(())
    }

    /// Rows through a cursor.
    fn fetch(
        &mut self,
        prepared: PrepareOk,
        size: u32,
        results: &mut Vec<Value>,
    ) -> anyhow::Result<()> {
        self.wire.send(byte::STMT_EXECUTE, &head(prepared, 1))?;
        let mut status = self.result(results)?;
        while status.contains(Status::CURSOR_EXISTS) && !status.contains(Status::LAST_ROW_SENT) {
            let mut body = Vec::new();
            body.u32(prepared.statement);
            body.u32(size);
            self.wire.send(byte::STMT_FETCH, &body)?;
            status = self.rows(results)?.with(Status::CURSOR_EXISTS);
        }
        Ok(())
    }

    fn field_list(&mut self, body: &[u8], results: &mut Vec<Value>) -> anyhow::Result<()> {
        self.wire.send(byte::FIELD_LIST, body)?;
        self.rows(results).map(drop)
    }

    fn forget(&mut self, prepared: PrepareOk) -> anyhow::Result<()> {
        self.wire
            .send(byte::STMT_CLOSE, &prepared.statement.to_le_bytes())
    }
}

fn show(packet: &Packet) -> Value {
    json!([packet.sequence, hex(&packet.payload)])
}

fn is_error(packet: &Packet) -> bool {
    packet.payload.first() == Some(&ERR)
}

/// An EOF packet, or the OK packet in its place: no row starts so.
fn ends_rows(packet: &Packet) -> bool {
    packet.payload.first() == Some(&EOF) && packet.payload.len() < 0xff_ffff
}

/// The start of a `COM_STMT_EXECUTE`, after the command byte.
fn head(prepared: PrepareOk, cursor: u8) -> Vec<u8> {
    let mut body = Vec::new();
    body.u32(prepared.statement);
    body.u8(cursor);
    body.u32(1);
    body
}
