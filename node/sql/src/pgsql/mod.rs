//! The PostgreSQL protocol: login, simple and extended queries.

mod casts;
mod extended;
mod login;
mod message;
mod parameter;

use std::io;
use std::sync::Arc;

use quorumsql_errors::NodeError;
use quorumsql_raft::PendingLogin;
use quorumsql_wire::pgsql::backend::{self, TransactionStatus};
use quorumsql_wire::pgsql::frame;
use quorumsql_wire::pgsql::frontend::FrontendMessage;
use tokio::net::TcpStream;

use super::database::{Database, Session, SqlError, StatementResult};
use super::lexer::each_statement;
use super::listener::{Client, LOGIN_TIME, ServeOptions};
use super::socket::Socket;
use extended::Extended;
use message::{error_fields, write_error, write_notices};

/// The buffer size at which output is sent.
const SEND_BYTES: usize = 64 * 1024;

/// Serves one client, from the start-up packet until the connection ends.
pub(super) async fn converse<D: Database>(
    socket: TcpStream,
    client: Client,
    pending_login: PendingLogin,
    database: Arc<D>,
    options: ServeOptions,
) -> io::Result<()> {
    let login = login::login(Socket::new(socket), client, &*database, &options);
    let Some((socket, session)) = tokio::time::timeout(LOGIN_TIME, login).await?? else {
        return Ok(());
    };
    drop(pending_login);
    Connection {
        socket,
        session,
        extended: Extended::default(),
        out: Vec::new(),
    }
    .serve()
    .await
}

struct Connection<S> {
    socket: Socket,
    session: S,
    extended: Extended,
    out: Vec<u8>,
}

/// A message copied out of the receive buffer, so that the socket can be read while the message is
/// handled.
struct Message {
    tag: u8,
    body: Vec<u8>,
}

impl<S: Session> Connection<S> {
    async fn serve(mut self) -> io::Result<()> {
        loop {
            let message = self.read().await?;
            let decoded = FrontendMessage::decode(frame::Frame {
                tag: message.tag,
                body: &message.body,
            });
            let goes_on = match decoded {
                Ok(FrontendMessage::Terminate) => return Ok(()),
                Ok(decoded) => self.on_message(decoded).await?,
                Err(_) => {
                    let error = SqlError::of(NodeError::Malformed.with("invalid frontend message"));
                    error_fields(&error, true).encode(&mut self.out);
                    false
                }
            };
            // Pipelined messages are answered together: output waits while more input has arrived.
            if self.socket.arrived.is_empty() || self.out.len() >= SEND_BYTES || !goes_on {
                self.socket.send(&mut self.out).await?;
            }
            if !goes_on {
                return Ok(());
            }
        }
    }

    async fn read(&mut self) -> io::Result<Message> {
        loop {
            let decoded =
                match frame::decode(&self.socket.arrived, self.session.max_message_bytes()) {
                    Ok(decoded) => decoded,
                    Err(error) => {
                        error_fields(&SqlError::unreadable(&error), true).encode(&mut self.out);
                        return self
                            .socket
                            .send(&mut self.out)
                            .await
                            .and(Err(io::ErrorKind::InvalidData.into()));
                    }
                };
            if let Some(found) = decoded {
                let message = Message {
                    tag: found.tag,
                    body: found.body.to_vec(),
                };
                let size = found.size();
                bytes::Buf::advance(&mut self.socket.arrived, size);
                return Ok(message);
            }
            self.socket.fill().await?;
        }
    }

    /// Handles one message; `false` = the connection ends.
    async fn on_message(&mut self, message: FrontendMessage<'_>) -> io::Result<bool> {
        match message {
            FrontendMessage::Terminate => return Ok(false),
            FrontendMessage::Query(sql) => return self.query(sql).await,
            FrontendMessage::Sync => {
                self.extended
                    .end_of_batch(self.session.status().in_transaction);
                self.ready();
                self.socket.send(&mut self.out).await?;
            }
            FrontendMessage::Flush => self.socket.send(&mut self.out).await?,
            FrontendMessage::Parse(_)
            | FrontendMessage::Bind(_)
            | FrontendMessage::Describe(..)
            | FrontendMessage::Execute { .. }
            | FrontendMessage::Close(..) => {
                return self.extended_message(message).await;
            }
            FrontendMessage::CopyData(_)
            | FrontendMessage::CopyDone
            | FrontendMessage::CopyFail(_) => {}
            FrontendMessage::Password(_) | FrontendMessage::FunctionCall(_) => {
                write_error(
                    &mut self.out,
                    &SqlError::of(NodeError::AdminUnsupported.with("Feature not supported")),
                );
                self.ready();
            }
        }
        Ok(true)
    }

    fn ready(&mut self) {
        let status = self.session.status();
        let status = match (status.in_transaction, status.failed) {
            (true, true) => TransactionStatus::Failed,
            (true, false) => TransactionStatus::InTransaction,
            (false, _) => TransactionStatus::Idle,
        };
        backend::ready_for_query(&mut self.out, status);
    }

    /// Runs all statements of the text in order; an error stops the rest.
    async fn query(&mut self, sql: &[u8]) -> io::Result<bool> {
        self.extended.forget_unnamed();
        let Ok(sql) = std::str::from_utf8(sql) else {
            write_error(&mut self.out, &message::not_utf8());
            self.ready();
            return Ok(true);
        };
        let mut pieces = each_statement(sql).peekable();
        if pieces.peek().is_none() {
            backend::empty_query(&mut self.out);
        }
        for piece in pieces {
            match self
                .socket
                .while_connected(self.session.execute(piece, &[]))
                .await?
            {
                Ok(answer) => {
                    self.simple_answer(&answer, piece).await?;
                    if matches!(&answer, StatementResult::Done(done) if done.close) {
                        return Ok(false);
                    }
                    if self.out.len() >= SEND_BYTES {
                        self.socket.send(&mut self.out).await?;
                    }
                }
                Err(error) => {
                    write_error(&mut self.out, &error);
                    break;
                }
            }
        }
        self.ready();
        Ok(true)
    }

    async fn simple_answer(&mut self, answer: &StatementResult, sql: &str) -> io::Result<()> {
        match answer {
            StatementResult::Rows(rows) => {
                write_notices(&mut self.out, &rows.notices);
                message::write_columns(&mut self.out, &rows.columns, |_| {
                    Some(quorumsql_wire::pgsql::frontend::Format::Text)
                });
                for row in &rows.rows {
                    message::write_row(&mut self.out, &rows.columns, row, |_| {
                        Some(quorumsql_wire::pgsql::frontend::Format::Text)
                    });
                    if self.out.len() >= SEND_BYTES {
                        self.socket.send(&mut self.out).await?;
                    }
                }
                backend::command_complete(&mut self.out, &format!("SELECT {}", rows.rows.len()));
            }
            StatementResult::Done(done) => message::write_done(&mut self.out, done, sql),
        }
        Ok(())
    }

    /// Handles a message of the extended protocol. After an error, all messages up to Sync are
    /// skipped.
    async fn extended_message(&mut self, message: FrontendMessage<'_>) -> io::Result<bool> {
        if self.extended.is_skipping() {
            return Ok(true);
        }
        let carried_out = self
            .socket
            .while_connected(
                self.extended
                    .on_message(message, &mut self.session, &mut self.out),
            )
            .await?;
        match carried_out {
            Ok(goes_on) => Ok(goes_on),
            Err(error) => {
                write_error(&mut self.out, &error);
                self.extended.skip_to_sync();
                Ok(true)
            }
        }
    }
}
