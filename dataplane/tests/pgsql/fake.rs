//! A scripted PostgreSQL server. The text of a statement chooses the behaviour, so that a test
//! knows the phase of the exchange. The server counts the statements.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use quorumsql_harness::wait::{equal, eventually};
use quorumsql_harness::wire::pgsql::{HEADER_SIZE, copy_data, first_message, message};
use quorumsql_wire::pgsql::backend::{self, TransactionStatus};
use quorumsql_wire::pgsql::error_fields::{ErrorFields, Severity};
use quorumsql_wire::pgsql::frontend::FrontendMessage;
use quorumsql_wire::pgsql::{frame, startup};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

use crate::support::POLLING;

/// The server. Texts of statements: `begin`, `commit`, `rollback` do as they say; `… hang` is never answered; `select half` answers with one of two rows,
/// `select torn` with half a row; `copy t from stdin` and `copy t to stdout` begin their COPY; `alien` answers with a message that was not due; `select bye` with FATAL;
/// a question about channels with a notification before the answer; all else is completed.
pub(crate) struct Fake {
    pub(crate) port: u16,
    shared: Arc<Shared>,
}

struct Shared {
    /// Statements that were to be run, in order.
    run: Mutex<Vec<String>>,
    copied: AtomicUsize,
    cancels: AtomicUsize,
    /// Connections that are open.
    open: AtomicUsize,
    /// Whether the server obeys cancel requests.
    obeys: AtomicBool,
    /// Whether the server confirms cancel requests, or else resets their sockets.
    confirms: AtomicBool,
    /// Counts kills: connections of an older life are closed.
    life: watch::Sender<u32>,
    cancelled: watch::Sender<usize>,
    /// The fate of logins: 0 = accepted, 1 = no answer, 2 = closed, 3 = too many connections.
    login: AtomicUsize,
}

impl Fake {
    pub(crate) async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let port = listener.local_addr().expect("it is bound").port();
        let shared = Arc::new(Shared {
            run: Mutex::default(),
            copied: AtomicUsize::new(0),
            cancels: AtomicUsize::new(0),
            open: AtomicUsize::new(0),
            obeys: AtomicBool::new(true),
            confirms: AtomicBool::new(true),
            life: watch::channel(0).0,
            cancelled: watch::channel(0).0,
            login: AtomicUsize::new(0),
        });
        let server = Arc::clone(&shared);
        tokio::spawn(async move {
            while let Ok((socket, _)) = listener.accept().await {
                let shared = Arc::clone(&server);
                let mut life = shared.life.subscribe();
                shared.open.fetch_add(1, Ordering::SeqCst);
                tokio::spawn(async move {
                    let mut session = Session {
                        socket,
                        buffer: Vec::new(),
                        status: TransactionStatus::Idle,
                        shared,
                        sql: String::new(),
                    };
                    tokio::select! {
                        _ = session.serve() => {}
                        // The socket closes as that of a killed process does.
                        _ = life.changed() => {}
                    }
                    let shared = Arc::clone(&session.shared);
                    drop(session);
                    shared.open.fetch_sub(1, Ordering::SeqCst);
                });
            }
        });
        Self { port, shared }
    }

    /// Kills all connections, as the end of the process does.
    pub(crate) async fn kill(&self) {
        self.shared.life.send_modify(|life| *life += 1);
        eventually("the connections are closed", POLLING, async || {
            equal(self.shared.open.load(Ordering::SeqCst), 0)
        })
        .await;
    }

    /// Makes the server reset the sockets of cancel requests.
    pub(crate) fn stop_confirming(&self) {
        self.shared.confirms.store(false, Ordering::SeqCst);
    }

    /// Sets whether the server obeys cancel requests.
    pub(crate) fn obey(&self, obeys: bool) {
        self.shared.obeys.store(obeys, Ordering::SeqCst);
    }

    /// Sets the fate of later logins.
    pub(crate) fn logins(&self, what: usize) {
        self.shared.login.store(what, Ordering::SeqCst);
    }

    /// How often `sql` was to be run.
    pub(crate) fn runs(&self, sql: &str) -> usize {
        self.shared
            .run
            .lock()
            .expect("nobody panics while holding it")
            .iter()
            .filter(|run| *run == sql)
            .count()
    }

    /// Waits until `sql` is being run.
    pub(crate) async fn reached(&self, sql: &str) {
        eventually(sql, POLLING, async || self.runs(sql) > 0).await;
    }

    /// Waits for COPY data.
    pub(crate) async fn copied(&self) {
        eventually("COPY data", POLLING, async || {
            self.shared.copied.load(Ordering::SeqCst) > 0
        })
        .await;
    }

    /// Waits until so many cancel requests have come.
    pub(crate) async fn cancelled(&self, count: usize) {
        eventually("a cancel request", POLLING, async || {
            self.shared.cancels.load(Ordering::SeqCst) >= count
        })
        .await;
    }
}

struct Session {
    socket: TcpStream,
    buffer: Vec<u8>,
    status: TransactionStatus,
    shared: Arc<Shared>,
    /// The statement that was parsed last.
    sql: String,
}

/// The connection is gone.
struct Gone;

impl Session {
    async fn serve(&mut self) -> Result<(), Gone> {
        loop {
            if let Ok(Some((packet, size))) = startup::decode_first_packet(&self.buffer) {
                self.buffer.drain(..size);
                if matches!(packet, startup::FirstPacket::Cancel { .. }) {
                    self.shared.cancels.fetch_add(1, Ordering::SeqCst);
                    if self.shared.obeys.load(Ordering::SeqCst) {
                        self.shared.cancelled.send_modify(|count| *count += 1);
                    }
                    if !self.shared.confirms.load(Ordering::SeqCst) {
                        self.socket.set_zero_linger().map_err(|_| Gone)?;
                    }
                    return Ok(());
                }
                break;
            }
            self.read().await?;
        }
        let mut out = Vec::new();
        match self.shared.login.load(Ordering::SeqCst) {
            0 => {}
            1 => std::future::pending().await,
            2 => return Ok(()),
            _ => {
                ErrorFields::with_code(Severity::Fatal, "53300", "sorry, too many clients already")
                    .encode(&mut out);
                return self.write(&out).await;
            }
        }
        backend::authentication_ok(&mut out);
        backend::parameter_status(&mut out, b"server_version", b"15.0");
        backend::backend_key_data(&mut out, 1, &[1, 2, 3, 4]);
        backend::ready_for_query(&mut out, self.status);
        self.write(&out).await?;
        loop {
            let (tag, body) = self.next().await?;
            let message =
                FrontendMessage::decode(frame::Frame { tag, body: &body }).map_err(|_| Gone)?;
            let mut out = Vec::new();
            match message {
                FrontendMessage::Query(sql) => {
                    let sql = String::from_utf8_lossy(sql).into_owned();
                    self.run(&sql).await?;
                    backend::ready_for_query(&mut out, self.status);
                }
                FrontendMessage::Parse(parse) => {
                    self.sql = String::from_utf8_lossy(parse.sql).into_owned();
                    backend::parse_complete(&mut out);
                }
                FrontendMessage::Bind(_) => backend::bind_complete(&mut out),
                FrontendMessage::Describe(..) => backend::no_data(&mut out),
                FrontendMessage::Execute { .. } => {
                    let sql = self.sql.clone();
                    self.run(&sql).await?;
                }
                FrontendMessage::Close(..) => backend::close_complete(&mut out),
                FrontendMessage::Sync => backend::ready_for_query(&mut out, self.status),
                FrontendMessage::Terminate => return Ok(()),
                _ => {}
            }
            self.write(&out).await?;
        }
    }

    async fn run(&mut self, sql: &str) -> Result<(), Gone> {
        self.shared
            .run
            .lock()
            .expect("nobody panics while holding it")
            .push(sql.to_owned());
        let mut cancelled = self.shared.cancelled.subscribe();
        cancelled.mark_unchanged();
        let mut out = Vec::new();
        if sql.contains("pg_listening_channels") {
            let notification = message(b'A', &[b"\0\0\0\x09news\0late\0"]);
            self.write(&notification).await?;
        }
        let row = |out: &mut Vec<u8>| backend::data_row(out, [Some(&b"1"[..])].into_iter());
        match sql {
            "select half" | "select torn" => {
                backend::row_description(&mut out, &[backend::Column::new("a", 25)]);
                row(&mut out);
                if sql == "select torn" {
                    out.extend_from_slice(b"D\0\x10\0\0\0\x01\0\x0f\xff\xf0half a row");
                    out.resize(out.len() + 100_000, b'x');
                }
            }
            "copy t from stdin" => out.extend_from_slice(b"G\0\0\0\x07\0\0\0"),
            "copy t to stdout" => {
                out.extend_from_slice(b"H\0\0\0\x07\0\0\0");
                out.extend(copy_data("1\n"));
            }
            "alien" => backend::bind_complete(&mut out),
            "select bye" => ErrorFields::with_code(
                Severity::Fatal,
                "57P01",
                "terminating connection due to administrator command",
            )
            .encode(&mut out),
            _ => {}
        }
        if sql == "select bye" {
            self.write(&out).await?;
            return Err(Gone);
        }
        if out.is_empty() && !sql.ends_with("hang") {
            self.status = match sql {
                "begin" => TransactionStatus::InTransaction,
                "commit" | "rollback" => TransactionStatus::Idle,
                _ => self.status,
            };
            if sql.is_empty() {
                backend::empty_query(&mut out)
            } else {
                backend::command_complete(&mut out, &sql.to_uppercase())
            }
            return self.write(&out).await;
        }
        self.write(&out).await?;
        loop {
            tokio::select! {
                message = self.next() => {
                    if message?.0 == b'd' {
                        self.shared.copied.fetch_add(1, Ordering::SeqCst);
                    }
                }
                _ = cancelled.changed() => {
                    let mut out = Vec::new();
                    ErrorFields::with_code(Severity::Error, "57014", "canceling statement due to user request").encode(&mut out);
                    return self.write(&out).await;
                }
            }
        }
    }

    async fn next(&mut self) -> Result<(u8, Vec<u8>), Gone> {
        loop {
            if let Some((tag, body)) = first_message(&self.buffer).map_err(|_| Gone)? {
                let message = (tag, body.to_vec());
                let size = HEADER_SIZE + body.len();
                self.buffer.drain(..size);
                return Ok(message);
            }
            self.read().await?;
        }
    }

    async fn read(&mut self) -> Result<(), Gone> {
        match self.socket.read_buf(&mut self.buffer).await {
            Ok(count) if count > 0 => Ok(()),
            _ => Err(Gone),
        }
    }

    async fn write(&mut self, bytes: &[u8]) -> Result<(), Gone> {
        self.socket.write_all(bytes).await.map_err(|_| Gone)
    }
}
