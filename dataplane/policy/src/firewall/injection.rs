//! `*-automatic_detect_sqli`: libinjection's verdict on a text, with the fingerprints that ProxySQL has.

use libinjectionrs::{SqliFlags, SqliState};
use quorumsql_config::Protocol;

/// A fingerprint is made of a text's first five tokens, also behind its first quote.
const MAX_BYTES: usize = 64 << 10;

/// The fingerprint of a text that looks like an injection.
pub(crate) fn fingerprint(protocol: Protocol, sql: &[u8]) -> Option<String> {
    let flags = match protocol {
        Protocol::Mysql => SqliFlags::FLAG_SQL_MYSQL,
        Protocol::Pgsql => SqliFlags::FLAG_SQL_ANSI,
    };
    let mut state = SqliState::new(&sql[..sql.len().min(MAX_BYTES)], flags);
    state.detect().then(|| state.fingerprint_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_injection_has_a_fingerprint() {
        let of = |sql: &str| fingerprint(Protocol::Mysql, sql.as_bytes());
        assert_eq!(of("1 OR 1 = 1").as_deref(), Some("1&1"));
        // An ordinary statement may have one, as in ProxySQL.
        assert_eq!(of("SELECT a FROM t WHERE b = 1").as_deref(), Some("Enknk"));
        assert_eq!(of("INSERT INTO t (a) VALUES (1)"), None);
    }

    #[test]
    fn any_text_gets_a_verdict() {
        bolero::check!().for_each(|sql: &[u8]| {
            let found = fingerprint(Protocol::Mysql, sql);
            assert!(found.is_none_or(|found| found.chars().count() <= 8));
        });
    }
}
