//! The MySQL dialogues of a [`Connection`].

use anyhow::{Result, ensure};
use quorumsql_harness::wire::mysql::{self, EOF, ERR, MULTI, OK, Packet};
use quorumsql_wire::mysql::client_auth::ClientStep;
use quorumsql_wire::mysql::command::byte;
use quorumsql_wire::mysql::handshake::Greeting;
use quorumsql_wire::mysql::response::PrepareOk;
use quorumsql_wire::mysql::{EofPacket, ErrPacket, OkPacket, Status};
use tokio::io::AsyncWriteExt as _;

use super::{CancelKey, Connection, Form, Login, Transaction};

/// No cursor, and one iteration.
const EXECUTE_ONCE: [u8; 5] = [0, 1, 0, 0, 0];
/// No NULL, types follow, and the only type is BIGINT.
const ONE_BIGINT: [u8; 4] = [0, 1, 8, 0];

pub(super) async fn log_in(conn: &mut Connection) -> Result<()> {
    let mut sequence = 0;
    let greeting = Greeting::decode(&receive(conn, &mut sequence).await?)?;
    conn.key.id = greeting.connection_id;
    let login = mysql::Login {
        user: conn.login.user,
        password: conn.login.user,
        schema: Some(&conn.login.database),
        capabilities: MULTI,
        ..mysql::Login::DEMO
    };
    let (response, mut auth) = login.respond(&greeting)?;
    let mut step = ClientStep::Send(response);
    loop {
        match step {
            ClientStep::Send(payload) | ClientStep::Reveal { payload, .. } => {
                conn.stream
                    .write_all(&mysql::frame(sequence, &payload))
                    .await?;
                sequence += 1;
            }
            ClientStep::Wait => {}
            ClientStep::Done => return Ok(()),
        }
        step = auth.on_packet(&receive(conn, &mut sequence).await?)?;
    }
}

pub(super) async fn run(conn: &mut Connection, form: Form, statements: &[String]) -> Result<()> {
    if matches!(form, Form::Text | Form::Pipeline) {
        let texts = conn.texts(form, statements);
        for text in &texts {
            command(conn, byte::QUERY, text.as_bytes()).await?;
        }
        for _ in &texts {
            read_results(conn).await?;
        }
        return Ok(());
    }
    for sql in statements {
        let Some(id) = prepare(conn, sql).await? else {
            break;
        };
        let mut body = [&id.to_le_bytes()[..], &EXECUTE_ONCE].concat();
        if sql.contains('?') {
            body.extend(ONE_BIGINT);
            body.extend((conn.login.owner as u64).to_le_bytes());
        }
        command(conn, byte::STMT_EXECUTE, &body).await?;
        read_results(conn).await?;
        if form == Form::OneShot {
            conn.prepared.remove(sql);
            command(conn, byte::STMT_CLOSE, &id.to_le_bytes()).await?;
        }
    }
    Ok(())
}

pub(super) async fn reset(conn: &mut Connection) -> Result<()> {
    command(conn, byte::RESET_CONNECTION, &[]).await?;
    read_results(conn).await
}

pub(super) async fn quit(conn: &mut Connection) -> Result<()> {
    command(conn, byte::QUIT, &[]).await
}

pub(super) async fn cancel(through: &Login, key: &CancelKey) -> Result<()> {
    let mut killer = Connection::open(through).await?;
    run(&mut killer, Form::Text, &[format!("KILL QUERY {}", key.id)]).await?;
    quit(&mut killer).await
}

/// Returns no id if the statement is refused.
async fn prepare(conn: &mut Connection, sql: &str) -> Result<Option<u32>> {
    if let Some(&id) = conn.prepared.get(sql) {
        return Ok(Some(id));
    }
    command(conn, byte::STMT_PREPARE, sql.as_bytes()).await?;
    let sequence = &mut 1;
    let first = receive(conn, sequence).await?;
    if first[0] == ERR {
        return note_error(conn, &first).map(|()| None);
    }
    let prepared = PrepareOk::decode(&first)?;
    for count in [prepared.parameters, prepared.columns] {
        while count > 0 && receive(conn, sequence).await?[0] != EOF {}
    }
    conn.prepared.insert(sql.into(), prepared.statement);
    Ok(Some(prepared.statement))
}

async fn read_results(conn: &mut Connection) -> Result<()> {
    let sequence = &mut 1;
    loop {
        let first = receive(conn, sequence).await?;
        let (status, warnings) = match first[0] {
            ERR => return note_error(conn, &first),
            OK => {
                let ok = OkPacket::decode(&first, MULTI)?;
                conn.note(format!("{} affected", ok.affected));
                (ok.status, ok.warnings)
            }
            columns => {
                conn.note(format!("{columns} columns"));
                while receive(conn, sequence).await?[0] != EOF {}
                let end = loop {
                    let row = receive(conn, sequence).await?;
                    match row[0] {
                        ERR => return note_error(conn, &row),
                        EOF => break EofPacket::decode(&row)?,
                        _ => conn.note_row(&row),
                    }
                };
                (end.status, end.warnings)
            }
        };
        if warnings > 0 {
            conn.note(format!("{warnings} warnings"));
        }
        let is_open = status.contains(Status::IN_TRANS) || !status.contains(Status::AUTOCOMMIT);
        conn.transaction = if is_open {
            Transaction::Open
        } else {
            Transaction::None
        };
        if !status.contains(Status::MORE_RESULTS) {
            return Ok(());
        }
    }
}

fn note_error(conn: &mut Connection, packet: &[u8]) -> Result<()> {
    let error = ErrPacket::decode(packet)?;
    conn.note_error(&error.code.to_string(), &error.message);
    Ok(())
}

async fn command(conn: &mut Connection, code: u8, body: &[u8]) -> Result<()> {
    Ok(conn.stream.write_all(&mysql::command(code, body)).await?)
}

async fn receive(conn: &mut Connection, expected: &mut u8) -> Result<Vec<u8>> {
    let Packet { sequence, payload } = Packet::read(&mut conn.stream).await?;
    ensure!(!payload.is_empty(), "an empty packet");
    // The error that ends an idle session answers no command.
    let is_in_order = sequence == *expected || payload[0] == ERR;
    ensure!(is_in_order, "a packet out of order");
    *expected = expected.wrapping_add(1);
    Ok(payload)
}
