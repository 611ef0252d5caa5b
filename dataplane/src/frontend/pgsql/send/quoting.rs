//! Makes sure that a server ends a text's strings where the scan has ended them.
//!
//! `standard_conforming_strings` and `client_encoding` decide whether a backslash escapes a quote.
//! Any statement may change them, and a server reports that only at the end of the batch. So a
//! text that depends on them follows a statement that fails if they are not those of the scan.
//!
//! The statements of one Query need no check, because a server parses them all before it runs any.

use quorumsql_servers::backend::pgsql::prepared::TextMode;
use quorumsql_wire::pgsql::frontend;
use quorumsql_wire::sql::Encoding;

use crate::frontend::pgsql::attached::AttachedServer;
use crate::frontend::pgsql::login::identity::{ENCODING, lexed_as};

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

/// Precedes `sql`, which has an escaped quote and was scanned under `scanned`, with a check
/// unless the server is known to read it in that way.
#[cold]
pub(crate) fn check_quoting(server: &mut AttachedServer, scanned: Quoting, sql: &[u8]) {
    let state = &server.conn.state;
    let reported = Quoting {
        has_backslash_escapes: state.has_legacy_strings,
        encoding: lexed_as(state.reported(ENCODING).filter(|_| !sql.is_ascii())),
    };
    if server.may_have_unreported_mode() || scanned != reported {
        server
            .conn
            .run_in_batch(scanned.check(sql).as_bytes(), |out, name| {
                frontend::bind(out, name, name, &[0; 6]);
                frontend::execute(out, name, 0);
            });
    }
}
