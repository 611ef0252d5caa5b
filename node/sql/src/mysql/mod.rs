//! The MySQL protocol: login, commands and prepared statements.

mod login;
mod prepared;
mod result;

use std::io;
use std::sync::Arc;
use std::time::Instant;

use quorumsql_errors::NodeError;
use quorumsql_raft::PendingLogin;
use quorumsql_wire::mysql::command::{byte, refusal};
use quorumsql_wire::mysql::compression::{Algorithm, DEFAULT_LEVEL, Frames, Role};
use quorumsql_wire::mysql::response::{ErrPacket, OkPacket};
use quorumsql_wire::mysql::{Capabilities, Command, PacketWriter, Status as Flags, decode_packet};
use tokio::net::TcpStream;

use super::database::{Database, Done, Session, SqlError, StatementResult, Status};
use super::lexer::each_statement;
use super::listener::{Client, LOGIN_TIME, ServeOptions};
use super::socket::Socket;
use prepared::PreparedStatements;

/// Serves one client, from the greeting until the connection ends.
pub(super) async fn converse<D: Database>(
    socket: TcpStream,
    client: Client,
    pending_login: PendingLogin,
    database: Arc<D>,
    options: ServeOptions,
) -> io::Result<()> {
    let serving_since = client.serving_since;
    let login = login::login(Socket::new(socket), client, &*database, &options);
    let Some((mut socket, capabilities, session)) =
        tokio::time::timeout(LOGIN_TIME, login).await??
    else {
        return Ok(());
    };
    drop(pending_login);
    if let Some(algorithm) = Algorithm::of(capabilities) {
        socket.compress(Frames::new(Role::Server, algorithm, DEFAULT_LEVEL));
    }
    Connection {
        serving_since,
        socket,
        capabilities,
        session,
        prepared: PreparedStatements::default(),
        out: Vec::new(),
    }
    .serve()
    .await
}

struct Connection<S> {
    serving_since: Instant,
    socket: Socket,
    capabilities: Capabilities,
    session: S,
    prepared: PreparedStatements,
    out: Vec<u8>,
}

impl<S: Session> Connection<S> {
    async fn serve(mut self) -> io::Result<()> {
        loop {
            let (payload, sequence) =
                match read_packet(&mut self.socket, self.session.max_message_bytes()).await {
                    Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                        self.finish(Err(SqlError::unreadable(&error)), 1);
                        return self.socket.send(&mut self.out).await.and(Err(error));
                    }
                    packet => packet?,
                };
            let Ok(command) = Command::decode(&payload) else {
                return Err(io::ErrorKind::InvalidData.into());
            };
            if matches!(command, Command::Quit) {
                return Ok(());
            }
            let goes_on = self.command(command, sequence.wrapping_add(1)).await?;
            self.socket.send(&mut self.out).await?;
            if !goes_on {
                return Ok(());
            }
        }
    }

    /// Answers one command; `false` = the connection ends.
    async fn command(&mut self, command: Command<'_>, sequence: u8) -> io::Result<bool> {
        match command {
            Command::Quit => return Ok(false),
            Command::Query(sql) => return self.query(sql, sequence).await,
            Command::Prepare(sql) => self.prepare(sql, sequence).await?,
            Command::Execute {
                statement, body, ..
            } => return self.execute(statement, body, sequence).await,
            Command::SendLongData {
                statement,
                parameter,
                data,
            } => self.prepared.long_data(statement, parameter, data),
            Command::CloseStatement(statement) => self.prepared.close(statement),
            Command::ResetStatement(statement) => {
                let reset = self.prepared.reset(statement);
                self.finish(reset, sequence);
            }
            Command::Ping | Command::SetOption(_) => self.finish(Ok(()), sequence),
            Command::InitDb(name) => {
                let used = self.session.use_database(&String::from_utf8_lossy(name));
                self.finish(used, sequence);
            }
            Command::ResetConnection => {
                let reset = self.session.reset();
                if reset.is_ok() {
                    self.prepared = PreparedStatements::default();
                }
                self.finish(reset, sequence);
            }
            Command::Statistics => {
                // The `status` command of MySQL's client crashes on a text of another form.
                let text = format!("Uptime: {}", self.serving_since.elapsed().as_secs());
                PacketWriter::new(&mut self.out, sequence).payload(text.as_bytes());
            }
            Command::ProcessKill(_) => {
                self.finish(Err(SqlError::of(NodeError::AdminUnsupportedKill)), sequence)
            }
            Command::FieldList { .. } | Command::Fetch { .. } => {
                self.finish(Err(SqlError::of(NodeError::AdminUnsupported)), sequence)
            }
            Command::ChangeUser(_) => self.finish(
                Err(SqlError::of(
                    NodeError::UnknownCommand.with("Received unsupported 'COM_CHANGE_USER'"),
                )),
                sequence,
            ),
            Command::Refresh(_) => self.refuse(byte::REFRESH, sequence),
            Command::BulkExecute { .. } => self.refuse(byte::STMT_BULK_EXECUTE, sequence),
            Command::Other(command) => self.refuse(command, sequence),
        }
        Ok(true)
    }

    fn refuse(&mut self, command: u8, sequence: u8) {
        let error = SqlError::of(NodeError::UnknownCommand.with(refusal(command)));
        self.finish(Err(error), sequence);
    }

    /// Runs all statements of the packet in order; an error stops the rest.
    async fn query(&mut self, sql: &[u8], sequence: u8) -> io::Result<bool> {
        let Ok(sql) = std::str::from_utf8(sql) else {
            self.finish(Err(not_utf8()), sequence);
            return Ok(true);
        };
        let mut pieces = each_statement(sql);
        // The session answers a query without a statement.
        let mut next = pieces.next().or(Some(sql));
        let mut sequence = sequence;
        while let Some(piece) = next {
            next = pieces.next();
            let more = next.is_some();
            match self
                .socket
                .while_connected(self.session.execute(piece, &[]))
                .await?
            {
                Ok(answer) => {
                    let close = matches!(&answer, StatementResult::Done(Done { close: true, .. }));
                    sequence = self.answer(&answer, more, sequence, false).await?;
                    if close {
                        return Ok(false);
                    }
                    if self.out.len() >= result::SEND_BYTES {
                        self.socket.send(&mut self.out).await?;
                    }
                }
                Err(error) => {
                    self.finish(Err(error), sequence);
                    break;
                }
            }
        }
        Ok(true)
    }

    async fn prepare(&mut self, sql: &[u8], sequence: u8) -> io::Result<()> {
        let Ok(sql) = std::str::from_utf8(sql) else {
            self.finish(Err(not_utf8()), sequence);
            return Ok(());
        };
        let sql = sql.trim().trim_end_matches(';');
        if each_statement(sql).nth(1).is_some() {
            self.finish(
                Err(SqlError::of(
                    NodeError::AdminSeveralStatements.with("a prepared statement is one statement"),
                )),
                sequence,
            );
            return Ok(());
        }
        let described = self
            .socket
            .while_connected(self.session.describe(sql))
            .await?;
        let added = described.and_then(|description| {
            crate::kept::check_room(&self.session, self.prepared.bytes() + sql.len())?;
            self.prepared.add(sql, description)
        });
        match added {
            Ok(prepared) => result::write_prepare_ok(
                &prepared,
                self.capabilities,
                flags(self.session.status()),
                &mut PacketWriter::new(&mut self.out, sequence),
            ),
            Err(error) => self.finish(Err(error), sequence),
        }
        Ok(())
    }

    async fn execute(&mut self, statement: u32, body: &[u8], sequence: u8) -> io::Result<bool> {
        let (sql, params) = match self.prepared.bind(statement, body) {
            Ok(bound) => bound,
            Err(error) => {
                self.finish(Err(error), sequence);
                return Ok(true);
            }
        };
        match self
            .socket
            .while_connected(self.session.execute(&sql, &params))
            .await?
        {
            Ok(answer) => {
                self.answer(&answer, false, sequence, true).await?;
                Ok(!matches!(
                    answer,
                    StatementResult::Done(Done { close: true, .. })
                ))
            }
            Err(error) => {
                self.finish(Err(error), sequence);
                Ok(true)
            }
        }
    }

    async fn answer(
        &mut self,
        answer: &StatementResult,
        more: bool,
        sequence: u8,
        binary: bool,
    ) -> io::Result<u8> {
        let status = self.session.status();
        let flags = if more {
            flags(status).with(Flags::MORE_RESULTS)
        } else {
            flags(status)
        };
        match answer {
            StatementResult::Done(done) => {
                let mut packets = PacketWriter::new(&mut self.out, sequence);
                let ok = OkPacket {
                    affected: done.affected,
                    insert_id: done.last_insert_id,
                    status: flags,
                    warnings: status.warnings,
                    info: done.info.as_bytes(),
                    ..OkPacket::default()
                };
                packets.packet(|out| ok.encode(0, out));
                Ok(packets.sequence())
            }
            StatementResult::Rows(rows) => {
                let end = quorumsql_wire::mysql::column::End {
                    status: flags,
                    warnings: status.warnings,
                };
                result::send_rows(
                    rows,
                    end,
                    self.capabilities,
                    binary,
                    sequence,
                    &mut self.socket,
                    &mut self.out,
                )
                .await
            }
        }
    }

    /// Queues an OK or ERR packet.
    fn finish(&mut self, result: Result<(), SqlError>, sequence: u8) {
        let status = self.session.status();
        let mut packets = PacketWriter::new(&mut self.out, sequence);
        match result {
            Ok(()) => packets.packet(|out| {
                OkPacket {
                    status: flags(status),
                    ..OkPacket::default()
                }
                .encode(0, out)
            }),
            Err(error) => packets.packet(|out| err_packet(&error).encode(out)),
        }
    }
}

fn flags(status: Status) -> Flags {
    let mut flags = Flags::NO_BACKSLASH_ESCAPES;
    if status.autocommit {
        flags = flags.with(Flags::AUTOCOMMIT);
    }
    if status.in_transaction {
        flags = flags.with(Flags::IN_TRANS);
    }
    flags
}

fn not_utf8() -> SqlError {
    SqlError::of(NodeError::InvalidEncoding.with("the statement is not valid UTF-8"))
}

fn err_packet(error: &SqlError) -> ErrPacket {
    ErrPacket::with_code(error.mysql_code, &error.mysql_state, &error.message)
}

/// Reads the next whole packet. Also returns the sequence id of the packet's last fragment.
async fn read_packet(socket: &mut Socket, limit: usize) -> io::Result<(Vec<u8>, u8)> {
    loop {
        let decoded = decode_packet(&socket.arrived, limit)
            .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error.to_string()))?;
        if let Some(packet) = decoded {
            let payload = packet.payload.into_owned();
            let consumed = packet.consumed;
            let sequence = packet.sequence;
            bytes::Buf::advance(&mut socket.arrived, consumed);
            return Ok((payload, sequence));
        }
        socket.fill().await?;
    }
}
