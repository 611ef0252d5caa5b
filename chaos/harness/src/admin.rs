//! Admin SQL on a node, as `admin`/`admin` on the MySQL admin port.
//!
//! [`run`] and [`run_blocking`] open a session for one script. [`admin`] returns a session that
//! the test keeps. No statement is retried: wrap the call in a [wait](crate::wait) if an election
//! may refuse it.

use mysql_async::Conn;

use crate::client::{Error, Rows, block_on, quiet_mysql_login, rows};

/// Opens an admin session.
pub async fn connect(host: &str) -> Result<Conn, Error> {
    let options = quiet_mysql_login((host, 6032), ("admin", "admin"));
    Conn::new(options).await.map_err(|error| {
        let Error { code, message } = error.into();
        let message = format!("no login on the admin port of {host}: {message}");
        Error { code, message }
    })
}

/// Opens an admin session on a node that must be up.
///
/// # Panics
/// When the login fails.
pub async fn admin(host: &str) -> Conn {
    let session = connect(host).await;
    session.unwrap_or_else(|error| panic!("{error}"))
}

/// Sends the statements of `script` one by one in a new session, and stops at the first error.
/// Returns the rows of the last statement.
pub async fn run(host: &str, script: &str) -> Result<Rows, Error> {
    let mut session = connect(host).await?;
    let mut last = Rows::new();
    for sql in statements(script) {
        last = rows(&mut session, sql).await?;
    }
    // After a statement such as PROXYSQL RESTART, the node may have closed the session.
    let _closed = session.disconnect().await;
    Ok(last)
}

/// The blocking form of [`run`].
pub fn run_blocking(host: &str, script: &str) -> Result<Rows, Error> {
    block_on(async || run(host, script).await)
}

/// Splits a script at the semicolons outside quotes. Comments are not recognised.
fn statements(script: &str) -> Vec<&str> {
    let mut open_quote = None;
    let is_end = |sign| {
        match open_quote {
            None if matches!(sign, '\'' | '"' | '`') => open_quote = Some(sign),
            Some(quote) if quote == sign => open_quote = None,
            _ => {}
        }
        sign == ';' && open_quote.is_none()
    };
    let pieces = script.split(is_end).map(str::trim);
    pieces.filter(|sql| !sql.is_empty()).collect()
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_semicolon_in_quotes_ends_no_statement() {
        let found = super::statements("SET a = 'it''s; \"'; SELECT \";\";\n");
        assert_eq!(found, ["SET a = 'it''s; \"'", "SELECT \";\""]);
    }
}
