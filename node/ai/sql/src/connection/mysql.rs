//! A MySQL client that reads rows value by value, and cannot send two statements at once.
//!
//! An ordinary driver would hold each row whole in memory, and a row can have a gigabyte.

use quorumsql_ai_tool::ToolError;
use quorumsql_errors::ServerErrorKind;
use quorumsql_wire::mysql::command::byte;
use quorumsql_wire::mysql::handshake::{Greeting, HandshakeResponse, NATIVE};
use quorumsql_wire::mysql::packet::{Header, MAX_PART};
use quorumsql_wire::mysql::response::PrepareOk;
use quorumsql_wire::mysql::writer::Put;
use quorumsql_wire::mysql::{
    Capabilities, EofPacket, ErrPacket, OkPacket, PacketWriter, Reader, Status,
};
use serde_json::Value;

use super::failure::{Failure, ServerError};
use super::mysql_types::{ColumnType, decode_column, put_parameters};
use super::socket::Socket;
use crate::rows::Collector;

/// The client's capabilities. MULTI_STATEMENTS and LOCAL_FILES are left out on purpose.
const CAPABILITIES: Capabilities = Capabilities::LONG_PASSWORD
    .with(Capabilities::LONG_FLAG)
    .with(Capabilities::PROTOCOL_41)
    .with(Capabilities::TRANSACTIONS)
    .with(Capabilities::SECURE_CONNECTION)
    .with(Capabilities::PLUGIN_AUTH);

/// A collation that every server has, and its number.
pub(super) const LOGIN_COLLATION: &str = "utf8mb4_general_ci";
const UTF8MB4: u8 = 45;

/// The most bytes that are kept of a packet other than a row.
const MAX_CONTROL_BYTES: usize = 64 * 1024;

pub(super) struct Client {
    socket: Socket,
    /// The unread bytes of the current part of a packet.
    unread: usize,
    /// Whether another part of the same packet follows.
    continues: bool,
    sequence: u8,
    /// Whether part of an answer is still unread.
    pub(super) is_busy: bool,
}

impl Client {
    pub(super) async fn connect(
        path: &str,
        user: &str,
        schema: Option<&str>,
    ) -> Result<Self, Failure> {
        let mut client = Self {
            socket: Socket::connect(path).await?,
            unread: 0,
            continues: false,
            sequence: 0,
            is_busy: false,
        };
        Greeting::decode(&client.packet().await?)?;
        let response = HandshakeResponse {
            capabilities: match schema {
                Some(_) => CAPABILITIES.with(Capabilities::CONNECT_WITH_DB),
                None => CAPABILITIES,
            },
            max_packet: 1 << 30,
            charset: UTF8MB4,
            user: user.as_bytes(),
            auth: &[],
            schema: schema.map(str::as_bytes),
            plugin: Some(NATIVE.as_bytes()),
            attributes: &[],
        };
        client
            .send(client.sequence, |out| response.encode(out))
            .await?;
        let mut answer = client.packet().await?;
        // The server asks to switch plugins. For every plugin, an empty password is an empty
        // packet.
        if answer.first() == Some(&0xfe) {
            client.send(client.sequence, |_| {}).await?;
            answer = client.packet().await?;
        }
        OkPacket::decode(&answer, CAPABILITIES)?;
        Ok(client)
    }

    /// Runs an internal statement that has no result.
    pub(super) async fn execute(&mut self, sql: &str) -> Result<(), Failure> {
        self.command(byte::QUERY, sql.as_bytes()).await?;
        OkPacket::decode(&self.packet().await?, CAPABILITIES)?;
        self.is_busy = false;
        Ok(())
    }

    /// Runs one statement inside the open transaction, and returns its number of warnings.
    pub(super) async fn query(
        &mut self,
        sql: &str,
        parameters: &[Value],
        collector: &mut Collector,
    ) -> Result<u16, Failure> {
        let is_binary = !parameters.is_empty();
        if is_binary {
            self.send_prepared(sql, parameters).await?;
        } else {
            self.command(byte::QUERY, sql.as_bytes()).await?;
        }
        let Some(end) = self.read_result(is_binary, collector).await? else {
            return Ok(0);
        };
        if end.status.contains(Status::MORE_RESULTS) {
            return Err(Failure::Escaped("had several results"));
        }
        self.is_busy = false;
        if !end.status.contains(Status::IN_TRANS) {
            return Err(Failure::Escaped("ended the read-only transaction"));
        }
        Ok(end.warnings)
    }

    /// Prepares a statement, and gives its columns to `collector`.
    pub(super) async fn prepare(
        &mut self,
        sql: &str,
        mut collector: Option<&mut Collector>,
    ) -> Result<PrepareOk, Failure> {
        self.command(byte::STMT_PREPARE, sql.as_bytes()).await?;
        let prepared = PrepareOk::decode(&self.packet().await?)?;
        for _ in 0..prepared.parameters {
            self.packet().await?;
        }
        // Each list of definitions that is not empty ends with an EOF packet.
        if prepared.parameters > 0 {
            self.packet().await?;
        }
        for _ in 0..prepared.columns {
            let definition = self.packet().await?;
            if let Some(collector) = &mut collector {
                collector.add_field(decode_column(&definition)?.0)?;
            }
        }
        if prepared.columns > 0 {
            self.packet().await?;
        }
        self.is_busy = false;
        Ok(prepared)
    }

    /// Rolls back and disconnects. If a statement still runs, the data plane kills it when the
    /// socket closes.
    pub(super) async fn close(mut self) -> Result<(), Failure> {
        if !self.is_busy {
            self.execute("ROLLBACK").await?;
            self.command(byte::QUIT, &[]).await?;
        }
        Ok(())
    }

    async fn send_prepared(&mut self, sql: &str, parameters: &[Value]) -> Result<(), Failure> {
        let prepared = self.prepare(sql, None).await?;
        if usize::from(prepared.parameters) != parameters.len() {
            let expected = format!("{} values, one for each ?", prepared.parameters);
            return Err(ToolError::argument("params", expected).into());
        }
        let mut body = Vec::new();
        body.u32(prepared.statement);
        // No cursor, one iteration.
        body.u8(0);
        body.u32(1);
        put_parameters(parameters, &mut body);
        self.command(byte::STMT_EXECUTE, &body).await
    }

    /// Reads to the result's end. `None` means that a limit has left the rest unread.
    async fn read_result(
        &mut self,
        is_binary: bool,
        collector: &mut Collector,
    ) -> Result<Option<EofPacket>, Failure> {
        let first = self.packet().await?;
        if first.first() == Some(&0) {
            let OkPacket {
                status, warnings, ..
            } = OkPacket::decode(&first, CAPABILITIES)?;
            return Ok(Some(EofPacket { warnings, status }));
        }
        let mut columns = Vec::new();
        for _ in 0..Reader::new(&first).lenenc("number of columns")? {
            let (field, column) = decode_column(&self.packet().await?)?;
            collector.add_field(field)?;
            columns.push(column);
        }
        EofPacket::decode(&self.packet().await?)?;
        let mut has_surplus_row = false;
        loop {
            self.begin_packet().await?;
            let first = self.socket.peek().await?;
            // A row that begins with 0xFE has a value of 16 MiB or more.
            if first == 0xff || first == 0xfe && self.unread < MAX_PART {
                return Ok(Some(EofPacket::decode(&self.rest_or_error().await?)?));
            }
            if collector.begin_row() {
                self.read_row(is_binary, &columns, collector).await?;
            } else if std::mem::replace(&mut has_surplus_row, true) {
                // `sql_select_limit` allows one surplus row. A second means that the statement has
                // a higher LIMIT of its own.
                return Ok(None);
            }
            if collector.is_full() {
                return Ok(None);
            }
            self.rest(0).await?;
        }
    }

    async fn read_row(
        &mut self,
        is_binary: bool,
        columns: &[ColumnType],
        collector: &mut Collector,
    ) -> Result<(), Failure> {
        // A binary row begins with a zero, and a bitmap of NULLs that leaves two bits unused.
        let length = usize::from(is_binary) * (1 + (columns.len() + 9) / 8);
        let nulls = self.read_head(length, length).await?;
        for (at, column) in columns.iter().enumerate() {
            if collector.is_full() {
                break;
            }
            if !is_binary {
                self.read_string(collector).await?;
            } else if nulls[1 + (at + 2) / 8] & 1 << ((at + 2) % 8) != 0 {
                collector.push_null();
            } else {
                self.read_binary_value(*column, collector).await?;
            }
        }
        Ok(())
    }

    async fn read_binary_value(
        &mut self,
        column: ColumnType,
        collector: &mut Collector,
    ) -> Result<(), Failure> {
        let bytes = if let Some(size) = column.fixed_size() {
            self.read_head(size, size).await?
        } else if column.is_temporal() {
            let length = self.read_head(1, 1).await?;
            let size = usize::from(length[0]);
            [length, self.read_head(size, size).await?].concat()
        } else {
            return self.read_string(collector).await;
        };
        let text = column.to_text(&bytes)?;
        collector.push(&text, text.len());
        Ok(())
    }

    /// Reads a value that begins with its length, or a NULL.
    async fn read_string(&mut self, collector: &mut Collector) -> Result<(), Failure> {
        let first = self.read_head(1, 1).await?[0];
        let length = match first {
            0xfb => {
                collector.push_null();
                return Ok(());
            }
            0xfc => little_endian(&self.read_head(2, 2).await?),
            0xfd => little_endian(&self.read_head(3, 3).await?),
            0xfe => little_endian(&self.read_head(8, 8).await?),
            short => usize::from(short),
        };
        let head = self.read_head(length, collector.wanted_bytes()).await?;
        collector.push(&head, length);
        Ok(())
    }

    async fn command(&mut self, command: u8, body: &[u8]) -> Result<(), Failure> {
        self.is_busy = true;
        self.send(0, |out| {
            out.u8(command);
            out.bytes(body);
        })
        .await
    }

    async fn send(&mut self, sequence: u8, fill: impl FnOnce(&mut Vec<u8>)) -> Result<(), Failure> {
        let mut out = Vec::new();
        PacketWriter::new(&mut out, sequence).packet(fill);
        Ok(self.socket.send(&out).await?)
    }

    /// Reads the next packet. An error packet becomes an `Err`.
    async fn packet(&mut self) -> Result<Vec<u8>, Failure> {
        self.begin_packet().await?;
        self.rest_or_error().await
    }

    async fn rest_or_error(&mut self) -> Result<Vec<u8>, Failure> {
        let payload = self.rest(MAX_CONTROL_BYTES).await?;
        if payload.first() != Some(&0xff) {
            return Ok(payload);
        }
        self.is_busy = false;
        let error = ErrPacket::decode(&payload)?;
        Err(Failure::Server(ServerError {
            is_limited: error.kind() == ServerErrorKind::WorkloadLimited,
            errno: Some(error.code),
            sqlstate: String::from_utf8_lossy(&error.sqlstate).into_owned(),
            message: error.message,
        }))
    }

    async fn begin_packet(&mut self) -> Result<(), Failure> {
        let header = Header::read(&self.socket.array::<4>().await?)
            .ok_or_else(|| Failure::protocol("a packet without a header"))?;
        (self.unread, self.continues) = (header.length, header.continues());
        self.sequence = header.sequence.wrapping_add(1);
        Ok(())
    }

    /// Reads to the packet's end, and returns the first `keep` bytes.
    async fn rest(&mut self, keep: usize) -> Result<Vec<u8>, Failure> {
        let mut head = Vec::new();
        loop {
            let unread = std::mem::take(&mut self.unread);
            self.socket.read_head(unread, keep, &mut head).await?;
            if !self.continues {
                return Ok(head);
            }
            self.begin_packet().await?;
        }
    }

    /// Reads `length` bytes of the packet, across its parts, and returns the first `keep`.
    async fn read_head(&mut self, mut length: usize, keep: usize) -> Result<Vec<u8>, Failure> {
        let mut head = Vec::new();
        while length > 0 {
            if self.unread == 0 && !self.continues {
                return Err(Failure::protocol("a row ends inside a value"));
            }
            if self.unread == 0 {
                self.begin_packet().await?;
            }
            let count = length.min(self.unread);
            self.socket.read_head(count, keep, &mut head).await?;
            self.unread -= count;
            length -= count;
        }
        Ok(head)
    }
}

fn little_endian(bytes: &[u8]) -> usize {
    let bytes = bytes.iter().rev();
    bytes.fold(0, |number, byte| number << 8 | usize::from(*byte))
}
