//! SQL injection detection (`*-automatic_detect_sqli`). It uses libinjection, so the fingerprints
//! are the same as ProxySQL's.

use libinjectionrs::{SqliFlags, SqliState};
use quorumsql_config::Protocol;

/// The number of leading bytes that are examined. A fingerprint covers only the first five tokens
/// of the text, or the first five after its first quote.
const MAX_BYTES: usize = 64 << 10;

/// Returns the fingerprint if the text looks like an injection.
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
        // As in ProxySQL, a harmless statement can have a fingerprint.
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
