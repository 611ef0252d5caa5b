//! Probe logins and queries for MySQL and MariaDB.

use quorumsql_config::{Password, ProbeAccount};
use quorumsql_io::Link;
use quorumsql_wire::mysql::column::Column;
use quorumsql_wire::mysql::command::byte;
use quorumsql_wire::mysql::server_auth::Proof;
use quorumsql_wire::mysql::{Capabilities, Reader, Status, WireError, charset};
use zeroize::Zeroizing;

use super::{MAX_ANSWER, QueryRows};
use crate::backend::LoginTarget;
use crate::backend::mysql::login::{self, LoggedIn, protocol, refuse};
use crate::backend::mysql::packets::Packets;
use crate::backend::mysql::settings::has_mode;
use crate::backend::mysql::{Product, ServerLogin};
use crate::passwords::Caller;
use crate::pool::ConnectError;

/// The defaults that clients are greeted with, or that decide how their texts are read.
const GLOBAL_MODES: &str = "SELECT @@global.sql_mode, @@global.autocommit";

/// Logs in without any capability that changes the format of responses, because [`rows`] reads only
/// the basic format.
pub(super) async fn log_in(
    target: LoginTarget<'_>,
    account: &ProbeAccount,
    proved: Option<&ServerLogin>,
    caller: Caller,
) -> Result<LoggedIn, ConnectError> {
    let (proof, password_ref) = match (proved, &account.password) {
        (Some(login), _) => (login.proof.clone(), login.password_ref.clone()),
        (None, Password::Reference(reference)) => (Proof::Empty, Some(reference.clone())),
        (None, Password::Stored(text) | Password::Given(text)) => match text.as_bytes() {
            [] => (Proof::Empty, None),
            clear => (Proof::Clear(Zeroizing::new(clear.to_vec())), None),
        },
    };
    let login = ServerLogin {
        password_ref,
        ..ServerLogin::new(proof, charset::UTF8MB4_GENERAL_CI)
    };
    let mut done = login::log_in(target, &account.user, &login, Capabilities::NONE, caller).await?;
    let mut autocommit = done.product == Product::Mysql || done.status.contains(Status::AUTOCOMMIT);
    // MariaDB's greeting has flags for both.
    if done.product == Product::Mysql && matches!(caller, Caller::Monitor) {
        match query(&mut done.link, GLOBAL_MODES, MAX_ANSWER).await {
            Ok(answer) => {
                let value = |column: usize| answer.rows.first()?.get(column)?.as_deref();
                let is_ansi = value(0).is_some_and(|modes| has_mode(modes, "ANSI_QUOTES"));
                autocommit = value(1) != Some("0");
                (target.dialer.versions).note_global_quotes(target.address, is_ansi);
                (target.dialer.versions).note_autocommit(target.address, autocommit);
            }
            // The server may only imitate MySQL. But a refusal of the account ends the connection.
            Err(ConnectError::Server { error, .. }) if !error.is_refusal() => {}
            Err(error) => return Err(error),
        }
    }
    // An open transaction would show each check the rows of the first, and keep its tables locked.
    if !autocommit {
        query(&mut done.link, "SET autocommit = 1", MAX_ANSWER).await?;
    }
    Ok(done)
}

pub(super) async fn query(
    link: &mut Link,
    sql: &str,
    limit: usize,
) -> Result<QueryRows, ConnectError> {
    let mut packets = Packets::new(link, limit);
    let command = if sql.is_empty() {
        byte::PING
    } else {
        byte::QUERY
    };
    packets
        .write(&[&[command], sql.as_bytes()].concat())
        .await?;
    let rows = rows(&mut packets).await?;
    packets.end()?;
    Ok(rows)
}

/// Like [`query`], for a short statement that may leave with the thread's other writes.
pub(super) async fn repeat(
    link: &mut Link,
    sql: &str,
    limit: usize,
) -> Result<QueryRows, ConnectError> {
    let mut packets = Packets::new(link, limit);
    packets.queue(&[&[byte::QUERY], sql.as_bytes()].concat());
    let rows = rows(&mut packets).await?;
    packets.end()?;
    Ok(rows)
}

/// Reads the response to a query or ping:
///
/// ```text
/// ERR, or OK, or: column count, column definitions, EOF, rows, EOF or ERR
/// ```
async fn rows(packets: &mut Packets<'_>) -> Result<QueryRows, ConnectError> {
    let mut rows = QueryRows::default();
    let head = packets.read().await?;
    refuse(&head)?;
    if head.first() == Some(&0) {
        return Ok(rows);
    }
    for _ in 0..Reader::new(&head)
        .lenenc("column count")
        .map_err(protocol)?
    {
        rows.columns.push(
            packets
                .read_with(|definition| Column::decode_name(definition).map_err(protocol))
                .await?,
        );
    }
    packets.read().await?;
    loop {
        let payload = packets.read().await?;
        refuse(&payload)?;
        if payload.first() == Some(&0xfe) && payload.len() < 9 {
            return Ok(rows);
        }
        let mut reader = Reader::new(&payload);
        let value = |_: &String| {
            Ok(reader
                .nullable_bytes("value")?
                .map(|value| String::from_utf8_lossy(value).into_owned()))
        };
        rows.rows.push(
            rows.columns
                .iter()
                .map(value)
                .collect::<Result<_, WireError>>()
                .map_err(protocol)?,
        );
    }
}
