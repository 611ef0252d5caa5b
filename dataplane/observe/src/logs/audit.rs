//! Records of the client audit log: who has logged in, who has failed to, and who has left.

use quorumsql_config::Protocol;
use quorumsql_io::Link;

use super::event::{timestamp, unix_micros};
use super::json::Line;

/// Most characters of a name or a reason: strangers choose them.
const MAX_TEXT_CHARS: usize = 256;

/// What a client has done.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AuditEvent {
    Connect,
    ConnectRefused,
    ChangeUser,
    ChangeUserRefused,
    /// It has changed its schema.
    InitDb,
    /// It has said good-bye.
    Quit,
    /// Its connection has ended after so many microseconds.
    Close(u64),
    AdminConnect,
    AdminConnectRefused,
}

/// One line of the log.
pub struct AuditRecord<'a> {
    pub protocol: Protocol,
    pub event: AuditEvent,
    pub session: u32,
    pub user: &'a str,
    pub schema: &'a str,
    pub client: String,
    /// `None` for the admin ports.
    pub link: Option<&'a Link>,
    /// Why it was refused or closed; may be empty.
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

    /// Appends it with the present time.
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        let (now, mut line) = (unix_micros(), Line::begin(out));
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
