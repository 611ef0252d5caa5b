//! A MySQL client that sends and reads packets.
//!
//! [`Client`] blocks. A test that drives its own socket uses the parts: [`frame`], [`command`],
//! [`Packet`] and [`Login`]. The payloads are encoded and decoded by `quorumsql-wire`.

use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{TcpStream, ToSocketAddrs};

use anyhow::{Context as _, Result, ensure};
use quorumsql_wire::mysql::client_auth::{ClientAuth, ClientStep};
use quorumsql_wire::mysql::command::byte;
use quorumsql_wire::mysql::handshake::{Greeting, HandshakeResponse};
use quorumsql_wire::mysql::response::PrepareOk;
use quorumsql_wire::mysql::server_auth::Proof;
use quorumsql_wire::mysql::{Capabilities, EofPacket, ErrPacket, OkPacket, Status};
use tokio::io::{AsyncRead, AsyncReadExt as _};

use crate::wait::PATIENCE;

/// The first byte of an OK packet.
pub const OK: u8 = 0;
/// The first byte of an EOF packet.
pub const EOF: u8 = 0xfe;
/// The first byte of an error packet.
pub const ERR: u8 = 0xff;

/// The capabilities of an old client: EOF packets, one statement a query, no session tracking.
pub const PLAIN: Capabilities = Capabilities::PROTOCOL_41
    .with(Capabilities::LONG_PASSWORD)
    .with(Capabilities::SECURE_CONNECTION)
    .with(Capabilities::PLUGIN_AUTH)
    .with(Capabilities::CONNECT_WITH_DB)
    .with(Capabilities::TRANSACTIONS);
/// [`PLAIN`], with several statements in a query and several results in an answer.
pub const MULTI: Capabilities = PLAIN
    .with(Capabilities::MULTI_STATEMENTS)
    .with(Capabilities::MULTI_RESULTS)
    .with(Capabilities::PS_MULTI_RESULTS);

/// A longer payload travels in parts of this length. The first shorter part, even an empty one,
/// ends it.
const FULL_PART: usize = 0xff_ffff;

/// The bytes of one packet.
#[must_use]
pub fn frame(mut sequence: u8, payload: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for start in (0..=payload.len()).step_by(FULL_PART) {
        let part = &payload[start..payload.len().min(start + FULL_PART)];
        bytes.extend_from_slice(&part.len().to_le_bytes()[..3]);
        bytes.push(sequence);
        bytes.extend_from_slice(part);
        sequence = sequence.wrapping_add(1);
    }
    bytes
}

/// The bytes of one command.
#[must_use]
pub fn command(code: u8, body: &[u8]) -> Vec<u8> {
    frame(0, &[&[code], body].concat())
}

/// A received packet.
pub struct Packet {
    /// The sequence id of the last part.
    pub sequence: u8,
    /// The payload of all parts.
    pub payload: Vec<u8>,
}

impl Packet {
    /// The first packet of `bytes` and its size with the headers, or `None` if bytes are missing.
    pub fn decode(bytes: &[u8]) -> Result<Option<(Self, usize)>> {
        let mut parts = Vec::new();
        let mut rest = bytes;
        while let Some((header, body)) = rest.split_first_chunk()
            && let Some((part, after)) = body.split_at_checked(length(*header))
        {
            let sequence = header[3];
            let expected = bytes[3].wrapping_add(parts.len() as u8);
            ensure!(sequence == expected, "a part of a packet is out of order");
            parts.push(part);
            rest = after;
            if part.len() < FULL_PART {
                let payload = parts.concat();
                return Ok(Some((Self { sequence, payload }, bytes.len() - rest.len())));
            }
        }
        Ok(None)
    }

    /// Reads one packet and no byte more. The caller bounds the wait.
    pub async fn read(stream: &mut (impl AsyncRead + Unpin)) -> Result<Self> {
        let mut bytes = Vec::new();
        loop {
            let mut header = [0; 4];
            stream.read_exact(&mut header).await?;
            let mut part = vec![0; length(header)];
            stream.read_exact(&mut part).await?;
            bytes.extend(header);
            bytes.extend(part);
            if let Some((packet, _)) = Self::decode(&bytes)? {
                return Ok(packet);
            }
        }
    }
}

fn length([low, middle, high, _sequence]: [u8; 4]) -> usize {
    u32::from_le_bytes([low, middle, high, 0]) as usize
}

/// The choices of a client in its handshake response.
#[derive(Clone, Copy)]
pub struct Login<'a> {
    /// The user name.
    pub user: &'a str,
    /// The password in clear.
    pub password: &'a str,
    /// The default schema, which needs the capability `CONNECT_WITH_DB`.
    pub schema: Option<&'a str>,
    /// Sent unchanged, whatever the greeting offers.
    pub capabilities: Capabilities,
    /// The id of the connection's collation.
    pub collation: u8,
    /// The longest packet that the client announces to accept.
    pub max_packet: u32,
    /// The authentication plugin to begin with, if not the greeting's.
    pub plugin: Option<&'a str>,
}

impl Login<'_> {
    /// The account and schema `demo`, with [`PLAIN`] capabilities and `utf8mb4_general_ci`.
    pub const DEMO: Self = Self {
        user: "demo",
        password: "demo",
        schema: Some("demo"),
        capabilities: PLAIN,
        collation: 45,
        max_packet: 1 << 24,
        plugin: None,
    };

    /// The payload that answers `greeting`, and the state that answers the packets after it.
    pub fn respond(&self, greeting: &Greeting) -> Result<(Vec<u8>, ClientAuth)> {
        let proof = Proof::Clear(self.password.as_bytes().to_vec().into());
        let plugin = self.plugin.unwrap_or(&greeting.plugin);
        let (auth, plugin, reply) = ClientAuth::begin(proof, plugin, greeting.scramble, false)?;
        let response = HandshakeResponse {
            capabilities: self.capabilities,
            max_packet: self.max_packet,
            charset: self.collation,
            user: self.user.as_bytes(),
            auth: &reply,
            schema: self.schema.map(str::as_bytes),
            plugin: Some(plugin.as_bytes()),
            attributes: &[],
        };
        let mut payload = Vec::new();
        response.encode(&mut payload);
        Ok((payload, auth))
    }
}

/// A blocking connection whose reads wait at most [`PATIENCE`]. A method that returns no `Result`
/// panics at an unexpected answer, and expects the EOF packets of a [`PLAIN`] client.
pub struct Client {
    /// For bytes that are no packet.
    pub socket: TcpStream,
    /// Received bytes that have not been returned as a packet.
    pub unread: Vec<u8>,
    next_sequence: u8,
}

impl Client {
    /// Connects and reads the greeting.
    pub fn connect(address: impl ToSocketAddrs) -> Result<(Self, Greeting)> {
        let socket = TcpStream::connect(address)?;
        socket.set_nodelay(true)?;
        socket.set_read_timeout(Some(PATIENCE))?;
        let mut client = Self {
            socket,
            unread: Vec::new(),
            next_sequence: 0,
        };
        let greeting = Greeting::decode(&client.receive()?.payload)?;
        Ok((client, greeting))
    }

    /// Answers the greeting, and returns the OK packet that ends the login.
    pub fn authenticate(&mut self, greeting: &Greeting, login: &Login) -> Result<Packet> {
        let (response, mut auth) = login.respond(greeting)?;
        self.reply(&response)?;
        loop {
            let packet = self.receive()?;
            match auth.on_packet(&packet.payload)? {
                ClientStep::Send(payload) | ClientStep::Reveal { payload, .. } => {
                    self.reply(&payload)?;
                }
                ClientStep::Wait => {}
                ClientStep::Done => return Ok(packet),
            }
        }
    }

    /// Sends a payload with the sequence id that follows the last received packet.
    pub fn reply(&mut self, payload: &[u8]) -> Result<()> {
        Ok(self.socket.write_all(&frame(self.next_sequence, payload))?)
    }

    /// Sends a command.
    pub fn send(&mut self, code: u8, body: &[u8]) -> Result<()> {
        Ok(self.socket.write_all(&command(code, body))?)
    }

    /// The next packet.
    pub fn receive(&mut self) -> Result<Packet> {
        self.receive_or_end()?.context("the connection was closed")
    }

    /// The next packet, or `None` if the other side has closed the connection.
    pub fn receive_or_end(&mut self) -> Result<Option<Packet>> {
        loop {
            if let Some((packet, size)) = Packet::decode(&self.unread)? {
                self.unread.drain(..size);
                self.next_sequence = packet.sequence.wrapping_add(1);
                return Ok(Some(packet));
            }
            let mut buffer = [0; 65_536];
            match self.socket.read(&mut buffer)? {
                0 => return Ok(None),
                count => self.unread.extend_from_slice(&buffer[..count]),
            }
        }
    }

    /// Logs in at a port of 127.0.0.1 as [`Login::DEMO`], with these capabilities.
    #[must_use]
    pub fn log_in(port: u16, capabilities: Capabilities) -> Self {
        let login = Login {
            capabilities,
            ..Login::DEMO
        };
        Self::log_in_as(("127.0.0.1", port), &login)
    }

    /// Connects and logs in.
    pub fn log_in_as(address: impl ToSocketAddrs, login: &Login) -> Self {
        let (mut client, greeting) = Self::connect(address).expect("a greeting");
        client.authenticate(&greeting, login).expect("a login");
        client
    }

    /// Logs in `N` clients with [`PLAIN`] capabilities, one after the other.
    #[must_use]
    pub fn several<const N: usize>(port: u16) -> [Self; N] {
        std::array::from_fn(|_| Self::log_in(port, PLAIN))
    }

    /// Sends a command.
    pub fn command(&mut self, code: u8, body: &[u8]) {
        self.send(code, body).expect("an open connection");
    }

    /// Sends `COM_QUERY`.
    pub fn query(&mut self, sql: &str) {
        self.command(byte::QUERY, sql.as_bytes());
    }

    /// Sends `COM_STMT_EXECUTE`. Flag 1 opens a cursor; `values` begins with the NULL bitmap.
    pub fn execute(&mut self, statement: u32, flags: u8, values: &[u8]) {
        let body = [&statement.to_le_bytes()[..], &[flags, 1, 0, 0, 0], values];
        self.command(byte::STMT_EXECUTE, &body.concat());
    }

    /// Sends `COM_STMT_FETCH`.
    pub fn fetch(&mut self, statement: u32, rows: u32) {
        let body = [statement.to_le_bytes(), rows.to_le_bytes()];
        self.command(byte::STMT_FETCH, &body.concat());
    }

    /// Sends `COM_STMT_SEND_LONG_DATA`.
    pub fn long_data(&mut self, statement: u32, parameter: u8, data: &[u8]) {
        let body = [&statement.to_le_bytes()[..], &[parameter, 0], data];
        self.command(byte::STMT_SEND_LONG_DATA, &body.concat());
    }

    /// The payload of the next packet.
    #[track_caller]
    pub fn packet(&mut self) -> Vec<u8> {
        self.receive().expect("a packet").payload
    }

    /// Reads the end of the connection, with no whole packet before it.
    #[track_caller]
    pub fn closed(&mut self) {
        let packet = self.receive_or_end().expect("an orderly close");
        assert_eq!(packet.map(|packet| packet.payload), None);
    }

    /// Reads an OK packet that announces no session state.
    #[track_caller]
    pub fn ok(&mut self) {
        let payload = self.packet();
        assert_eq!(payload.first(), Some(&OK), "{}", payload.escape_ascii());
        let ok = OkPacket::decode(&payload, PLAIN).expect("an OK packet");
        assert!(!ok.status.contains(Status::SESSION_STATE_CHANGED));
    }

    /// Reads an error, and returns its number.
    #[track_caller]
    pub fn error(&mut self) -> u16 {
        ErrPacket::decode(&self.packet()).expect("an error").code
    }

    /// Reads definitions or rows, and returns their number and the EOF packet after them.
    #[track_caller]
    pub fn until_eof(&mut self) -> (usize, EofPacket) {
        let mut count = 0;
        loop {
            let payload = self.packet();
            match payload[..] {
                [ERR, ..] => panic!("{:?}", ErrPacket::decode(&payload)),
                // A row that begins with this byte has a length of eight bytes after it.
                [EOF, ..] if payload.len() < 9 => {
                    return (count, EofPacket::decode(&payload).expect("an EOF packet"));
                }
                _ => count += 1,
            }
        }
    }

    /// Reads a result up to its first row, and returns the status.
    #[track_caller]
    pub fn columns(&mut self) -> Status {
        let count = self.packet();
        assert_eq!(count.len(), 1, "{:?}", ErrPacket::decode(&count));
        self.until_eof().1.status
    }

    /// Runs a statement whose answer is an OK packet.
    #[track_caller]
    pub fn run(&mut self, sql: &str) {
        self.query(sql);
        self.ok();
    }

    /// Runs a statement that fails, and returns the error's number.
    #[track_caller]
    pub fn refusal(&mut self, sql: &str) -> u16 {
        self.query(sql);
        self.error()
    }

    /// Runs a statement, and returns the payload of its first row.
    #[track_caller]
    pub fn row(&mut self, sql: &str) -> String {
        self.query(sql);
        self.columns();
        let row = String::from_utf8_lossy(&self.packet()).into_owned();
        self.until_eof();
        row
    }

    /// Prepares a statement, and reads its definitions.
    #[track_caller]
    pub fn prepare(&mut self, sql: &str) -> PrepareOk {
        self.command(byte::STMT_PREPARE, sql.as_bytes());
        let prepared = PrepareOk::decode(&self.packet()).expect("a prepared statement");
        for count in [prepared.parameters, prepared.columns] {
            if count > 0 {
                assert_eq!(self.until_eof().0, usize::from(count));
            }
        }
        prepared
    }

    /// Sends a command that ends the session. Returns the error's number, unless a reset of the
    /// connection overtakes the error.
    #[track_caller]
    pub fn last_command(mut self, code: u8, body: &[u8]) -> Option<u16> {
        // The other side may close before it has read all bytes.
        let _sent = self.send(code, body);
        let end = self.socket.read_to_end(&mut self.unread);
        let is_open = end.is_err_and(|error| error.kind() == ErrorKind::WouldBlock);
        assert!(!is_open, "the session goes on");
        let (packet, _) = Packet::decode(&self.unread).expect("parts in order")?;
        Some(ErrPacket::decode(&packet.payload).expect("an error").code)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_payload_of_a_full_part_ends_with_an_empty_part() {
        let payload = vec![7; FULL_PART];
        let mut bytes = frame(255, &payload);
        assert_eq!(bytes[..4], [0xff; 4]);
        assert_eq!(bytes[4 + FULL_PART..], [0; 4]);

        let (packet, size) = Packet::decode(&bytes).unwrap().unwrap();
        assert!(packet.payload == payload);
        assert_eq!((packet.sequence, size), (0, bytes.len()));
        assert!(Packet::decode(&bytes[..size - 1]).unwrap().is_none());
        bytes[size - 1] = 1;
        assert!(Packet::decode(&bytes).is_err());
    }
}
