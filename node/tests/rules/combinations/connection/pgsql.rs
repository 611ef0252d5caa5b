//! The PostgreSQL dialogues of a [`Connection`].

use anyhow::Result;
use quorumsql_harness::wire::pgsql::{
    ErrorFields, Login, Target, bind, describe, execute, parse, query, read_message, startup, sync,
    terminate,
};
use quorumsql_wire::pgsql::backend::{self, tag};
use tokio::io::AsyncWriteExt as _;

use super::{Connection, Form, Transaction};

const COMPARED_SETTINGS: [&str; 2] = ["TimeZone", "application_name"];

pub(super) async fn log_in(conn: &mut Connection) -> Result<()> {
    let user = conn.login.user;
    let first = startup(&[("user", user), ("database", &conn.login.database)]);
    conn.stream.write_all(&first).await?;
    let mut login = Login::new(user, user);
    while !login.is_complete {
        let (kind, body) = read_message(&mut conn.stream, &mut conn.received).await?;
        conn.stream
            .write_all(&login.on_message(kind, &body)?)
            .await?;
        if !matches!(kind, tag::AUTHENTICATION | tag::BACKEND_KEY_DATA) {
            note_message(conn, kind, &body)?;
        }
    }
    conn.key = login.key;
    Ok(())
}

pub(super) async fn run(conn: &mut Connection, form: Form, statements: &[String]) -> Result<()> {
    let mut out = Vec::new();
    if matches!(form, Form::Text | Form::Pipeline) {
        let texts = conn.texts(form, statements);
        for text in &texts {
            out.extend(query(text));
        }
        conn.stream.write_all(&out).await?;
        for _ in &texts {
            read_until_ready(conn).await?;
        }
        return Ok(());
    }
    let mut named = Vec::new();
    for sql in statements {
        let text = sql.replace('?', "$1");
        let name = if form == Form::OneShot {
            out.extend(parse("", text));
            String::new()
        } else if let Some(id) = conn.prepared.get(sql) {
            id.to_string()
        } else {
            conn.last_statement_id += 1;
            named.push((sql.clone(), conn.last_statement_id));
            let name = conn.last_statement_id.to_string();
            out.extend(parse(&name, &text));
            name
        };
        let owner = conn.login.owner.to_string();
        let parameter = sql.contains('?').then_some(owner.as_str());
        out.extend(bind("", &name, parameter.as_slice()));
        out.extend(describe(Target::Portal, ""));
        out.extend(execute("", 0));
    }
    out.extend(sync());
    conn.stream.write_all(&out).await?;
    let parsed = read_until_ready(conn).await?;
    conn.prepared.extend(named.into_iter().take(parsed));
    Ok(())
}

pub(super) async fn quit(conn: &mut Connection) -> Result<()> {
    Ok(conn.stream.write_all(&terminate()).await?)
}

/// Returns how many statements were parsed.
async fn read_until_ready(conn: &mut Connection) -> Result<usize> {
    let mut parsed = 0;
    loop {
        let (kind, body) = read_message(&mut conn.stream, &mut conn.received).await?;
        note_message(conn, kind, &body)?;
        parsed += usize::from(kind == tag::PARSE_COMPLETE);
        if kind == tag::READY {
            return Ok(parsed);
        }
    }
}

fn note_message(conn: &mut Connection, kind: u8, body: &[u8]) -> Result<()> {
    match kind {
        tag::PARSE_COMPLETE => {}
        tag::ROW_DESCRIPTION => conn.note(backend::decode_column_names(body)?.join(",")),
        tag::DATA_ROW => conn.note_row(body),
        // The count includes the rows of other owners.
        tag::COMMAND_COMPLETE if body.starts_with(b"SELECT") => conn.note("SELECT".into()),
        tag::NOTICE => conn.note(ErrorFields::decode(body)?.message),
        tag::ERROR => {
            let error = ErrorFields::decode(body)?;
            conn.note_error(&error.code, &(error.message + &error.detail));
        }
        tag::PARAMETER_STATUS => {
            let (name, value) = backend::decode_parameter_status(body)?;
            let [name, value] = [name, value].map(|text| text.escape_ascii().to_string());
            if COMPARED_SETTINGS.contains(&name.as_str()) {
                conn.settings.insert(name, value);
            }
        }
        tag::READY => {
            conn.transaction = match body {
                b"I" => Transaction::None,
                b"T" => Transaction::Open,
                _ => Transaction::Failed,
            };
        }
        _ => conn.note_row(&[&[kind, b' '], body].concat()),
    }
    Ok(())
}
