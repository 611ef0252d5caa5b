//! The mode in which a session's texts are read. `standard_conforming_strings` and
//! `client_encoding` decide whether a backslash escapes a quote, and so where a string ends.

use quorumsql_servers::backend::pgsql::prepared::TextMode;
use quorumsql_wire::sql::{Encoding, ScanOptions};

use super::sender::Planner;
use crate::frontend::pgsql::login::identity::{ENCODING, lexed_as};

/// The position of the first backslash before a quote. Without one, all modes end the text's
/// strings at the same bytes.
#[inline]
pub(crate) fn escaped_quote(sql: &[u8]) -> Option<usize> {
    if !sql.contains(&b'\\') {
        return None;
    }
    sql.windows(2).position(|pair| pair == b"\\'")
}

impl Planner<'_> {
    /// Adapts `options` to how the session quotes strings, and returns the encoding of `sql`.
    pub(crate) fn text_mode(&self, sql: &[u8], options: &mut ScanOptions) -> Encoding {
        options.backslash_escapes = self.has_backslash_escapes();
        lexed_as(self.text_encoding(sql))
    }

    /// Whether `standard_conforming_strings` is off. A session that turns it off keeps its
    /// connection.
    fn has_backslash_escapes(&self) -> bool {
        match self.server {
            Some(server) => server.conn.state.has_legacy_strings,
            None => self.identity.told.has_legacy_strings(&self.state.settings),
        }
    }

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
    fn text_encoding(&self, sql: &[u8]) -> Option<&str> {
        if sql.is_ascii() {
            return None;
        }
        let set = self.state.settings.get(ENCODING);
        let own = set.or_else(|| name_of(self.identity.told.encoding()));
        // Until the connection is aligned, it reports the encoding of another session.
        let state = (self.server.map(|server| &server.conn.state))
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
