//! Encodes and decodes query events in ProxySQL's binary log format.
//!
//! ```text
//! u64 length | u8 kind | session | user | schema | client | hostgroup | [server] | start | end
//!   | [statement id] | rows affected | insert id | rows sent | digest | text
//! ```
//! After the kind, numbers and strings are length-encoded as in MySQL's protocol.

use std::io::{self, BufRead, Read};

use quorumsql_config::{HostgroupId, Protocol};
use quorumsql_wire::mysql::writer::Put as _;

use super::event::{EventKind, QueryEvent, timestamp};

const NO_HOSTGROUP: u64 = u64::MAX;

/// Appends an event.
pub(super) fn encode(event: &QueryEvent, out: &mut Vec<u8>) {
    out.u64(0);
    let start = out.len();
    out.u8(event.kind as u8);
    out.lenenc(event.session.into());
    for text in [&event.user, &event.schema, &event.client] {
        out.lenenc_bytes(text.as_bytes());
    }
    match &event.server {
        Some((hostgroup, server)) => {
            out.lenenc(hostgroup.0.into());
            out.lenenc_bytes(server.as_bytes());
        }
        None => out.lenenc(NO_HOSTGROUP),
    }
    out.lenenc(event.start_time);
    out.lenenc(event.end_time);
    if event.kind != EventKind::Query {
        out.lenenc(event.statement_id.unwrap_or(0).into());
    }
    out.lenenc(event.rows_affected.unwrap_or(0));
    out.lenenc(event.insert_id);
    out.lenenc(event.rows_sent);
    out.lenenc(event.digest);
    out.lenenc_bytes(&event.text);
    let length = (out.len() - start) as u64;
    out[start - 8..start].copy_from_slice(&length.to_le_bytes());
}

/// Reads the next event, or returns `None` at the end of the file. Ignores the length prefix,
/// because ProxySQL writes it one byte too large.
///
/// # Errors
/// The file is truncated, or is not an event log in this format.
pub fn read(file: &mut impl BufRead) -> io::Result<Option<QueryEvent>> {
    if file.fill_buf()?.is_empty() {
        return Ok(None);
    }
    let _length = integer(file, 8)?;
    let kind = match integer(file, 1)? {
        0 => EventKind::Query,
        16 => EventKind::Execute,
        17 => EventKind::Prepare,
        _ => return Err(malformed()),
    };
    Ok(Some(QueryEvent {
        kind,
        session: narrow(number(file)?)?,
        user: text(file)?,
        schema: text(file)?,
        client: text(file)?,
        server: match number(file)? {
            NO_HOSTGROUP => None,
            hostgroup => Some((HostgroupId(narrow(hostgroup)?), text(file)?)),
        },
        start_time: number(file)?,
        end_time: number(file)?,
        statement_id: match kind {
            EventKind::Query => None,
            _ => Some(narrow(number(file)?)?),
        },
        rows_affected: Some(number(file)?),
        insert_id: number(file)?,
        rows_sent: number(file)?,
        digest: number(file)?,
        text: bytes(file)?,
        ..QueryEvent::default()
    }))
}

/// Formats an event as ProxySQL's log reader does: one line of fields, then the statement. Clients
/// choose the names and texts, so control characters that could affect a terminal are escaped.
#[must_use]
pub fn describe(event: &QueryEvent) -> String {
    let server = match &event.server {
        Some((hostgroup, server)) => format!("HID={} server={server:?}", hostgroup.0),
        None => "HID=NULL".into(),
    };
    let mut lines = format!(
        "ProxySQL LOG {}: thread_id=\"{}\" username={:?} schemaname={:?} client={:?} {server} \
         starttime=\"{}\" endtime=\"{}\" duration={}us rows_affected={} rows_sent={} digest=\"0x{:016X}\"\n",
        event.kind.name(Protocol::Mysql),
        event.session,
        event.user,
        event.schema,
        event.client,
        timestamp(event.start_time),
        timestamp(event.end_time),
        event.end_time.saturating_sub(event.start_time),
        event.rows_affected.unwrap_or(0),
        event.rows_sent,
        event.digest,
    );
    for sign in String::from_utf8_lossy(&event.text).chars() {
        if sign.is_control() && !matches!(sign, '\n' | '\t') {
            lines.extend(sign.escape_default());
        } else {
            lines.push(sign);
        }
    }
    lines
}

fn malformed() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "not a binary event log")
}

fn narrow(number: u64) -> io::Result<u32> {
    u32::try_from(number).map_err(|_| malformed())
}

fn integer(file: &mut impl Read, length: usize) -> io::Result<u64> {
    let mut bytes = [0; 8];
    file.read_exact(&mut bytes[..length])?;
    Ok(u64::from_le_bytes(bytes))
}

fn number(file: &mut impl Read) -> io::Result<u64> {
    match integer(file, 1)? {
        small @ 0..=0xfa => Ok(small),
        0xfc => integer(file, 2),
        0xfd => integer(file, 3),
        0xfe => integer(file, 8),
        _ => Err(malformed()),
    }
}

/// Reads a length-encoded string. The buffer grows with the bytes read, so a corrupt length cannot
/// exhaust memory.
fn bytes(file: &mut impl Read) -> io::Result<Vec<u8>> {
    let length = number(file)?;
    let mut bytes = Vec::new();
    if file.take(length).read_to_end(&mut bytes)? as u64 == length {
        Ok(bytes)
    } else {
        Err(io::ErrorKind::UnexpectedEof.into())
    }
}

fn text(file: &mut impl Read) -> io::Result<String> {
    Ok(String::from_utf8_lossy(&bytes(file)?).into_owned())
}

/// Formats an event as a line of the JSON log. The binary format does not record the protocol, so
/// the event kind gets MySQL's name.
#[must_use]
pub fn as_json(event: &QueryEvent) -> Vec<u8> {
    let mut line = Vec::new();
    super::json::encode(event, Protocol::Mysql, false, &mut line);
    line
}
