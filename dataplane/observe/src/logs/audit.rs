//! Records of the client audit log: logins, failed logins and disconnects.

use quorumsql_config::Protocol;
use quorumsql_io::Link;

use super::event::{timestamp, unix_micros};
use super::json::Line;

/// The maximum length of a name or a reason in characters. Unauthenticated clients can choose these
/// texts.
const MAX_TEXT_CHARS: usize = 256;

/// The kind of an audit record.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AuditEvent {
    /// A client has logged in.
    Connect,
    /// A client's login was refused.
    ConnectRefused,
    /// A COM_CHANGE_USER has succeeded.
    ChangeUser,
    /// A COM_CHANGE_USER was refused.
    ChangeUserRefused,
    /// The client has changed its schema.
    InitDb,
    /// The client has sent its quit message.
    Quit,
    /// The client's connection has closed. Holds its age in microseconds.
    Close(u64),
    /// A client has logged in to an admin port.
    AdminConnect,
    /// A login to an admin port was refused.
    AdminConnectRefused,
}

/// One record of the audit log.
pub struct AuditRecord<'a> {
    /// The client's protocol.
    pub protocol: Protocol,
    /// The kind of record.
    pub event: AuditEvent,
    /// The session's id.
    pub session: u32,
    /// The user name that the client gave.
    pub user: &'a str,
    /// The schema; for PostgreSQL, the database.
    pub schema: &'a str,
    /// The client's address.
    pub client: String,
    /// The client's connection, for the proxy address and the TLS state; `None` for the admin
    /// ports.
    pub link: Option<&'a Link>,
    /// The reason why the client was refused or disconnected; may be empty.
    pub reason: &'a str,
}

impl AuditRecord<'_> {
    fn event_name(&self) -> String {
        let client = match self.protocol {
            Protocol::Mysql => "MySQL_Client",
            Protocol::Pgsql => "PgSQL_Client",
        };
        let (who, what) = match self.event {
            AuditEvent::Connect => (client, "Connect_OK"),
            AuditEvent::ConnectRefused => (client, "Connect_ERR"),
            AuditEvent::ChangeUser => (client, "Change_User_OK"),
            AuditEvent::ChangeUserRefused => (client, "Change_User_ERR"),
            AuditEvent::InitDb => (client, "Init_DB"),
            AuditEvent::Quit => (client, "Quit"),
            AuditEvent::Close(_) => (client, "Close"),
            AuditEvent::AdminConnect => ("Admin", "Connect_OK"),
            AuditEvent::AdminConnectRefused => ("Admin", "Connect_ERR"),
        };
        format!("{who}_{what}")
    }

    /// Appends the record to `out` as a JSON line, with the current time.
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        let now = unix_micros();
        let mut line = Line::begin(out);
        line.plain("timestamp", now / 1000);
        line.text("time", &in_milliseconds(now));
        line.plain("thread_id", self.session);
        line.text("username", cut(self.user));
        line.text("schemaname", cut(self.schema));
        line.text("client_addr", &self.client);
        if !self.reason.is_empty() {
            line.text("extra_info", cut(self.reason));
        }
        line.text("event", &self.event_name());
        if let AuditEvent::Close(age) = self.event {
            line.text("creation_time", &in_milliseconds(now.saturating_sub(age)));
            line.text("duration", &format!("{}.{:03}ms", age / 1000, age % 1000));
        }
        if let Some(link) = self.link {
            line.text("proxy_addr", &link.local_addr().to_string());
            line.plain("ssl", link.tls().is_some());
        }
        line.end();
    }
}

fn in_milliseconds(micros: u64) -> String {
    let mut text = timestamp(micros);
    text.truncate(text.len() - 3);
    text
}

fn cut(text: &str) -> &str {
    let end = text.char_indices().nth(MAX_TEXT_CHARS);
    end.map_or(text, |(end, _)| &text[..end])
}
