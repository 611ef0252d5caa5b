//! The PostgreSQL dialogues of a [`Connection`].

use anyhow::{Context as _, Result, ensure};
use quorumsql_wire::pgsql::auth::{CleartextPolicy, ClientAuth, ClientStep};
use quorumsql_wire::pgsql::backend::{self, tag};
use quorumsql_wire::pgsql::error_fields::ErrorFields;
use quorumsql_wire::pgsql::frontend::{self, Target};
use quorumsql_wire::pgsql::startup;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::{CancelKey, Connection, Form, Login, Transaction};

const COMPARED_SETTINGS: [&str; 2] = ["TimeZone", "application_name"];

pub(super) async fn log_in(conn: &mut Connection) -> Result<()> {
    let user = conn.login.user;
    let mut out = Vec::new();
    startup::startup_message(
        &mut out,
        [("user", user), ("database", &conn.login.database)],
    );
    let mut auth = ClientAuth::new(user, user, CleartextPolicy::Allow);
    loop {
        conn.stream.write_all(&std::mem::take(&mut out)).await?;
        let (kind, body) = receive(conn).await?;
        ensure!(kind != tag::ERROR, "{}", body.escape_ascii());
        if auth.on_request(&body, b"fixed nonce 123456", &mut out)? == ClientStep::Done {
            break;
        }
    }
    let welcome = read_until_ready(conn).await;
    welcome.with_context(|| conn.answer.lines.concat())?;
    Ok(())
}

pub(super) async fn run(conn: &mut Connection, form: Form, statements: &[String]) -> Result<()> {
    let mut out = Vec::new();
    if matches!(form, Form::Text | Form::Pipeline) {
        let texts = conn.texts(form, statements);
        for text in &texts {
            frontend::query(&mut out, text.as_bytes());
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
            frontend::parse(&mut out, b"", text.as_bytes(), &[]);
            String::new()
        } else if let Some(id) = conn.prepared.get(sql) {
            id.to_string()
        } else {
            conn.last_statement_id += 1;
            named.push((sql.clone(), conn.last_statement_id));
            let name = conn.last_statement_id.to_string();
            frontend::parse(&mut out, name.as_bytes(), text.as_bytes(), &[]);
            name
        };
        let parameter = sql.contains('?').then(|| conn.login.owner.to_string());
        frontend::bind(&mut out, b"", name.as_bytes(), &arguments(parameter));
        frontend::describe(&mut out, Target::Portal, b"");
        frontend::execute(&mut out, b"", 0);
    }
    frontend::sync(&mut out);
    conn.stream.write_all(&out).await?;
    let parsed = read_until_ready(conn).await?;
    conn.prepared.extend(named.into_iter().take(parsed));
    Ok(())
}

pub(super) async fn quit(conn: &mut Connection) -> Result<()> {
    let mut out = Vec::new();
    frontend::terminate(&mut out);
    Ok(conn.stream.write_all(&out).await?)
}

pub(super) async fn cancel(through: &Login, key: &CancelKey) -> Result<()> {
    let mut stream = TcpStream::connect(&through.address).await?;
    let mut out = Vec::new();
    startup::cancel_request(&mut out, key.id, &key.secret);
    stream.write_all(&out).await?;
    stream.read_to_end(&mut out).await?;
    Ok(())
}

/// The end of a Bind whose parameter and results are text.
fn arguments(parameter: Option<String>) -> Vec<u8> {
    let mut bytes = vec![0, 0, 0, u8::from(parameter.is_some())];
    if let Some(value) = parameter {
        bytes.extend((value.len() as u32).to_be_bytes());
        bytes.extend(value.bytes());
    }
    bytes.extend([0, 0]);
    bytes
}

/// Returns how many statements were parsed.
async fn read_until_ready(conn: &mut Connection) -> Result<usize> {
    let mut parsed = 0;
    loop {
        let (kind, body) = receive(conn).await?;
        match kind {
            tag::PARSE_COMPLETE => parsed += 1,
            tag::ROW_DESCRIPTION => conn.note(backend::decode_column_names(&body)?.join(",")),
            tag::DATA_ROW => conn.note_row(&body),
            // The count includes the rows of other owners.
            tag::COMMAND_COMPLETE if body.starts_with(b"SELECT") => conn.note("SELECT".into()),
            tag::NOTICE => conn.note(ErrorFields::decode(&body)?.message),
            tag::ERROR => {
                let error = ErrorFields::decode(&body)?;
                conn.note_error(
                    &error.code,
                    &(error.message + &error.detail.unwrap_or_default()),
                );
            }
            tag::PARAMETER_STATUS => {
                let (name, value) = backend::decode_parameter_status(&body)?;
                let [name, value] = [name, value].map(|text| text.escape_ascii().to_string());
                if COMPARED_SETTINGS.contains(&name.as_str()) {
                    conn.settings.insert(name, value);
                }
            }
            tag::BACKEND_KEY_DATA => {
                let (id, secret) = backend::decode_backend_key_data(&body)?;
                conn.key = CancelKey {
                    id,
                    secret: secret.into(),
                };
            }
            tag::READY => {
                conn.transaction = match &body[..] {
                    b"I" => Transaction::None,
                    b"T" => Transaction::Open,
                    _ => Transaction::Failed,
                };
                return Ok(parsed);
            }
            _ => conn.note_row(&[&[kind, b' '], &body[..]].concat()),
        }
    }
}

async fn receive(conn: &mut Connection) -> Result<(u8, Vec<u8>)> {
    let kind = conn.stream.read_u8().await?;
    let length = conn.stream.read_u32().await?;
    ensure!(
        (4..1 << 24).contains(&length),
        "a message of {length} bytes"
    );
    let mut body = vec![0; length as usize - 4];
    conn.stream.read_exact(&mut body).await?;
    Ok((kind, body))
}
