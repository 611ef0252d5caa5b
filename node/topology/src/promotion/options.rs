//! `failover_domains.replication_options`: settings for a replica's connection to its source.
//!
//! Only connection options are allowed, so that no option can change the source, the account or a
//! standby's name, or add a delay. No error repeats a value, which may be a secret.

use quorumsql_types::Protocol;

/// The most bytes of the options. PostgreSQL cuts off `primary_conninfo` at 1024.
const MAX_LENGTH: usize = 512;

/// The keywords of libpq that are allowed.
const PGSQL_OPTIONS: &str = "channel_binding connect_timeout dbname gssdelegation gssencmode \
    gsslib keepalives keepalives_count keepalives_idle keepalives_interval krbsrvname \
    max_protocol_version min_protocol_version options passfile require_auth \
    ssl_max_protocol_version ssl_min_protocol_version sslcert sslcertmode sslcompression sslcrl \
    sslcrldir sslkey sslmode sslnegotiation sslrootcert sslsni tcp_user_timeout";

/// The options of `CHANGE REPLICATION SOURCE TO` that are allowed.
const MYSQL_OPTIONS: &str = "GET_SOURCE_PUBLIC_KEY NETWORK_NAMESPACE SOURCE_BIND \
    SOURCE_COMPRESSION_ALGORITHMS SOURCE_CONNECT_RETRY SOURCE_HEARTBEAT_PERIOD \
    SOURCE_PUBLIC_KEY_PATH SOURCE_RETRY_COUNT SOURCE_SSL SOURCE_SSL_CA SOURCE_SSL_CAPATH \
    SOURCE_SSL_CERT SOURCE_SSL_CIPHER SOURCE_SSL_CRL SOURCE_SSL_CRLPATH SOURCE_SSL_KEY \
    SOURCE_SSL_VERIFY_SERVER_CERT SOURCE_TLS_CIPHERSUITES SOURCE_TLS_VERSION \
    SOURCE_ZSTD_COMPRESSION_LEVEL";

/// A setting of a replica's connection.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReplicationOption {
    /// The keyword of libpq, or MySQL's name in capitals, with `SOURCE` for `MASTER`.
    pub name: String,
    /// The value, without quotes and escapes.
    pub value: String,
    /// The value is a number that MySQL takes without quotes.
    pub is_number: bool,
}

/// Checks the options for LOAD. The error is a clause for the operator.
pub fn check_replication_options(protocol: Protocol, text: &str) -> Result<(), String> {
    replication_options(protocol, text).map(drop)
}

/// Reads `sslmode=require sslcert='/a b'`, or `SOURCE_SSL=1, SOURCE_SSL_CA='/a b'`.
pub fn replication_options(
    protocol: Protocol,
    text: &str,
) -> Result<Vec<ReplicationOption>, String> {
    if text.len() > MAX_LENGTH {
        return Err(format!("the options are longer than {MAX_LENGTH} bytes"));
    }
    if text.contains(char::is_control) {
        return Err("the options contain a line break or another control character".into());
    }
    let (options, allowed, example) = match protocol {
        Protocol::Pgsql => (
            parse_conninfo(text),
            PGSQL_OPTIONS,
            "sslmode=verify-full sslrootcert='/etc/ca.pem'",
        ),
        Protocol::Mysql => (
            parse_assignments(text),
            MYSQL_OPTIONS,
            "SOURCE_SSL=1, SOURCE_SSL_CA='/etc/ca.pem'",
        ),
    };
    let options = options.ok_or_else(|| format!("the options must have the form {example}"))?;
    for (index, ReplicationOption { name, .. }) in options.iter().enumerate() {
        if !allowed.split(' ').any(|known| known == name) {
            let allowed = allowed.replace(' ', ", ");
            return Err(format!("the option {name} is not among these: {allowed}"));
        }
        if options[..index].iter().any(|other| other.name == *name) {
            return Err(format!("the option {name} is given twice"));
        }
    }
    Ok(options)
}

/// Reads libpq's `keyword=value` form; `None` for anything else, such as a URI.
pub fn parse_conninfo(text: &str) -> Option<Vec<ReplicationOption>> {
    let mut options = Vec::new();
    let mut rest = text.trim_ascii_start();
    while !rest.is_empty() {
        let (name, after) = split_name(rest)?;
        let is_quoted = after.starts_with('\'');
        let mut characters = after[usize::from(is_quoted)..].chars();
        let mut value = String::new();
        loop {
            match characters.next() {
                Some('\\') => value.extend(characters.next()),
                Some('\'') if is_quoted => break,
                Some(space) if !is_quoted && space.is_ascii_whitespace() => break,
                Some(character) => value.push(character),
                None if is_quoted => return None,
                None => break,
            }
        }
        options.push(ReplicationOption {
            name: name.into(),
            value,
            is_number: false,
        });
        rest = characters.as_str().trim_ascii_start();
    }
    Some(options)
}

/// Reads `NAME=1, NAME='text'`. A quote in the text is doubled, and a backslash has no special
/// meaning.
fn parse_assignments(text: &str) -> Option<Vec<ReplicationOption>> {
    let mut options = Vec::new();
    let mut rest = text.trim();
    while !rest.is_empty() {
        let (name, after) = split_name(rest)?;
        let is_number = !after.starts_with('\'');
        let (value, after) = if is_number {
            split_number(after)?
        } else {
            split_string(after)?
        };
        options.push(ReplicationOption {
            name: name.to_ascii_uppercase().replace("MASTER", "SOURCE"),
            value,
            is_number,
        });
        rest = after.trim_start();
        if !rest.is_empty() {
            rest = rest.strip_prefix(',')?.trim_start();
        }
    }
    Some(options)
}

/// Splits `name = rest`.
fn split_name(text: &str) -> Option<(&str, &str)> {
    let (name, rest) = text.split_once('=')?;
    let name = name.trim_ascii_end();
    let is_word = (name.bytes()).all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
    (is_word && !name.is_empty()).then(|| (name, rest.trim_ascii_start()))
}

fn split_number(text: &str) -> Option<(String, &str)> {
    let rest = text.trim_start_matches(|one: char| one.is_ascii_digit() || one == '.');
    let number = &text[..text.len() - rest.len()];
    number.parse::<f64>().ok().map(|_| (number.into(), rest))
}

fn split_string(mut text: &str) -> Option<(String, &str)> {
    let mut parts = Vec::new();
    while let Some(opened) = text.strip_prefix('\'') {
        let (part, rest) = opened.split_once('\'')?;
        parts.push(part);
        text = rest;
    }
    Some((parts.join("'"), text))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(protocol: Protocol, text: &str) -> Vec<String> {
        let options = replication_options(protocol, text).unwrap();
        let show = |option: ReplicationOption| format!("{}:{}", option.name, option.value);
        options.into_iter().map(show).collect()
    }

    #[test]
    fn values_lose_their_quotes() {
        assert_eq!(
            read(
                Protocol::Pgsql,
                r" sslmode = require sslcert='/a \' host=b' sslkey=c\ d passfile=''"
            ),
            [
                "sslmode:require",
                "sslcert:/a ' host=b",
                "sslkey:c d",
                "passfile:"
            ]
        );
        assert_eq!(
            read(Protocol::Mysql, r"master_ssl = 0,SOURCE_SSL_CA='a'', b\'"),
            ["SOURCE_SSL:0", r"SOURCE_SSL_CA:a', b\"]
        );
        assert!(read(Protocol::Mysql, " ").is_empty());
    }

    #[test]
    fn nothing_but_options_of_the_connection_passes() {
        let long = format!("sslcert={}", "x".repeat(MAX_LENGTH));
        for (protocol, text) in [
            (Protocol::Pgsql, "host=secret"),
            (Protocol::Pgsql, "hostaddr=secret"),
            (Protocol::Pgsql, "service=secret"),
            (Protocol::Pgsql, "sslmode=require application_name=secret"),
            (Protocol::Pgsql, "sslmode='require'port=1"),
            (Protocol::Pgsql, "password=secret"),
            (Protocol::Pgsql, "sslmode='secret"),
            (Protocol::Pgsql, "sslmode=a sslmode=secret"),
            (Protocol::Pgsql, "postgres://u:secret@h/?sslmode=require"),
            (Protocol::Pgsql, "sslmode='a\nsecret'"),
            (Protocol::Pgsql, &long),
            (Protocol::Mysql, "MASTER_HOST='secret'"),
            (Protocol::Mysql, "SOURCE_SSL=1, SOURCE_DELAY=5"),
            (Protocol::Mysql, "SOURCE_SSL=1 FOR CHANNEL 'secret'"),
            (Protocol::Mysql, "SOURCE_SSL=1 /*!, SOURCE_PORT=1 */"),
            (Protocol::Mysql, "SOURCE_SSL=1, MASTER_SSL=0"),
            (Protocol::Mysql, "SOURCE_SSL=secret"),
            (Protocol::Mysql, "SOURCE_SSL_CA='secret"),
        ] {
            let error = check_replication_options(protocol, text).expect_err(text);
            assert!(!error.contains("secret"), "{error}");
        }
    }
}
