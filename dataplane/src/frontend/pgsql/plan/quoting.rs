//! Makes sure that a server ends a text's strings where the scan has ended them.
//!
//! `standard_conforming_strings` and `client_encoding` decide whether a backslash escapes a quote.
//! Any statement may change them, and a server reports that only at the end of the batch. So a
//! text that depends on them follows a statement that fails if they are not those of the scan.
//!
//! The statements of one Query need no check, because a server parses them all before it runs any.

use quorumsql_servers::backend::pgsql::ConnectionState;
use quorumsql_servers::backend::pgsql::prepared::TextMode;
use quorumsql_wire::pgsql::{backend, frame, frontend};
use quorumsql_wire::sql::Encoding;

use crate::frontend::pgsql::request::Executed;
use crate::frontend::pgsql::{AttachedServer, PgsqlSession};

pub(crate) const ENCODING: &str = "client_encoding";

/// The part of a [`TextMode`] that decides where a text's strings end.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Quoting {
    has_backslash_escapes: bool,
    encoding: Encoding,
}

impl Quoting {
    pub(crate) fn of(mode: TextMode<'_>) -> Self {
        Self {
            has_backslash_escapes: mode.has_backslash_escapes,
            encoding: lexed_as(mode.encoding),
        }
    }

    /// A statement that fails unless its session reads `sql` in this mode.
    fn check(self, sql: &[u8]) -> String {
        let strings = if self.has_backslash_escapes {
            "off"
        } else {
            "on"
        };
        let encodings = match self.encoding {
            _ if sql.is_ascii() => "IS NOT NULL",
            Encoding::Sjis => "IN ('SJIS', 'SHIFT_JIS_2004')",
            Encoding::Big5 => "= 'BIG5'",
            Encoding::Gbk => "IN ('GBK', 'UHC')",
            Encoding::Gb18030 => "= 'GB18030'",
            Encoding::Johab => "= 'JOHAB'",
            Encoding::Plain | Encoding::Blank(_) => {
                "NOT IN ('SJIS', 'SHIFT_JIS_2004', 'BIG5', 'GBK', 'UHC', 'GB18030', 'JOHAB')"
            }
        };
        format!(
            "SELECT CASE WHEN pg_catalog.current_setting('standard_conforming_strings') = '{strings}' \
             AND pg_catalog.current_setting('{ENCODING}') {encodings} THEN '0' \
             ELSE 'quorumsql: the statement has a backslash before a quote, and \
             standard_conforming_strings or client_encoding has changed; send a Sync after the change, \
             and prepare the statement again' END::pg_catalog.int4"
        )
    }
}

/// The position of the first backslash before a quote. Without one, all modes end the text's
/// strings at the same bytes.
#[inline]
pub(crate) fn escaped_quote(sql: &[u8]) -> Option<usize> {
    if !sql.contains(&b'\\') {
        return None;
    }
    sql.windows(2).position(|pair| pair == b"\\'")
}

impl PgsqlSession {
    /// The mode in which the session reads `sql`. The same bytes are another text in another mode.
    #[inline]
    pub(crate) fn mode_of(&self, sql: &[u8]) -> TextMode<'_> {
        TextMode {
            encoding: self.text_encoding(sql),
            has_backslash_escapes: self.has_backslash_escapes() && sql.contains(&b'\\'),
        }
    }

    /// The `client_encoding` of `sql`, if it matters.
    #[inline]
    pub(crate) fn text_encoding(&self, sql: &[u8]) -> Option<&str> {
        if sql.is_ascii() {
            return None;
        }
        let set = self.state.settings.get(ENCODING);
        let own = set.or_else(|| name_of(self.identity.encoding));
        // Until the connection is aligned, it reports the encoding of another session.
        let state = (self.server.as_ref().map(|server| &server.conn.state))
            .filter(|state| state.settings.get(ENCODING) == set);
        let Some(state) = state else {
            return own;
        };
        // Only the server knows of a SET LOCAL, or of a SET in stored code. Otherwise a text keeps
        // the name that it has without a connection.
        let reported = state.reported(ENCODING);
        if own == reported || lexed_as(own) == lexed_as(reported) {
            own
        } else {
            reported
        }
    }
}

pub(crate) fn lexed_as(encoding: Option<&str>) -> Encoding {
    encoding.map_or(Encoding::Plain, Encoding::of_pgsql)
}

/// The inverse of [`lexed_as`].
fn name_of(encoding: Encoding) -> Option<&'static str> {
    match encoding {
        Encoding::Plain | Encoding::Blank(_) => None,
        Encoding::Sjis => Some("SJIS"),
        Encoding::Big5 => Some("BIG5"),
        Encoding::Gbk => Some("GBK"),
        Encoding::Gb18030 => Some("GB18030"),
        Encoding::Johab => Some("JOHAB"),
    }
}

/// The value that the messages of a login report for a parameter.
pub(crate) fn told<'a>(mut messages: &'a [u8], name: &str) -> Option<&'a str> {
    loop {
        let message = frame::decode(messages, usize::MAX).ok()??;
        // Each login passes all parameters, so only a candidate is decoded.
        if message.tag == b'S'
            && message.body.starts_with(name.as_bytes())
            && let Ok((found, value)) = backend::decode_parameter_status(message.body)
            && found == name.as_bytes()
        {
            return str::from_utf8(value).ok();
        }
        messages = &messages[message.size()..];
    }
}

/// The encoding of a connection on which no session has set one.
pub(crate) fn default_encoding(state: &ConnectionState) -> Option<Encoding> {
    let is_default = state.settings.get(ENCODING).is_none();
    is_default.then(|| lexed_as(state.reported(ENCODING)))
}

impl AttachedServer {
    /// Precedes `sql`, which has an [`escaped_quote`] and was scanned under `scanned`, with a check
    /// unless the server is known to read it in that way.
    #[cold]
    pub(crate) fn check_quoting(&mut self, scanned: Quoting, sql: &[u8]) {
        let state = &self.conn.state;
        let reported = Quoting {
            has_backslash_escapes: state.has_legacy_strings,
            encoding: lexed_as(state.reported(ENCODING).filter(|_| !sql.is_ascii())),
        };
        if self.may_have_unreported_mode() || scanned != reported {
            self.run_in_batch(scanned.check(sql).as_bytes(), |out, name| {
                frontend::bind(out, name, name, &[0; 6]);
                frontend::execute(out, name, 0);
            });
        }
    }

    /// Whether the open batch has executed a statement that may have changed a setting.
    pub(crate) fn may_have_unreported_mode(&self) -> bool {
        self.conn.due.awaits_sync()
            && matches!(self.request.executed, Executed::FromBegin | Executed::Other)
    }
}
