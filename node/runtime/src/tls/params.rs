//! `*_servers_ssl_params`: TLS settings for single servers and users.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use quorumsql_config::tls::{ServerTls, TlsVersions};
use quorumsql_config::{ServerAddress, TlsMode};
use quorumsql_store::command::TableRows;
use rustls::KeyLog;

use super::ServerFiles;
use crate::row::{Row, each};
use crate::variable_map::Prefixed;
use crate::variables;

/// The versions that a row may name, oldest first.
const VERSIONS: [&str; 4] = ["TLSv1", "TLSv1.1", "TLSv1.2", "TLSv1.3"];

/// The rows by server and user. The empty user name stands for all other users.
pub(crate) type SslParams = BTreeMap<ServerAddress, UserFiles>;
type UserFiles = BTreeMap<String, ServerFiles>;

/// TLS towards one protocol's servers with `use_ssl = 1`.
#[derive(Clone, Debug, Default)]
pub(crate) struct TlsByServer {
    /// The reload generation in which the files were read.
    generation: u64,
    of_variables: Option<(ServerFiles, ServerTls)>,
    of_rows: HashMap<ServerAddress, (UserFiles, ServerTls)>,
}

impl TlsByServer {
    /// The TLS settings for `server`.
    pub(crate) fn of(&self, server: &ServerAddress) -> ServerTls {
        let own = self.of_rows.get(server).map(|(_, tls)| tls);
        let common = self.of_variables.as_ref().map(|(_, tls)| tls);
        own.or(common).cloned().unwrap_or_default()
    }

    /// Reads the files of the settings that have changed. Other servers keep their settings, and so
    /// their pooled connections.
    pub(crate) fn refresh(
        &mut self,
        from: &Prefixed<'_>,
        params: &SslParams,
        generation: u64,
        key_log: &Arc<dyn KeyLog>,
    ) {
        let mut old = std::mem::take(self);
        if old.generation != generation {
            old = Self::default();
        }
        self.generation = generation;
        let common = variables::server_files(from);
        for (server, rows) in params {
            let mut users = rows.clone();
            for files in users.values_mut() {
                files.mode = variables::explicit_mode(from).unwrap_or(files.mode);
            }
            users.entry(String::new()).or_insert_with(|| common.clone());
            let kept = old
                .of_rows
                .remove(server)
                .filter(|(known, _)| *known == users);
            let tls = kept.map_or_else(|| load(&users, key_log), |(_, tls)| tls);
            self.of_rows.insert(server.clone(), (users, tls));
        }
        let kept = old.of_variables.filter(|(known, _)| *known == common);
        let tls = kept.map_or_else(|| common.load(Arc::clone(key_log)), |(_, tls)| tls);
        self.of_variables = Some((common, tls));
    }
}

/// Loads one server's settings. `users` must have an entry for the empty user name.
fn load(users: &UserFiles, key_log: &Arc<dyn KeyLog>) -> ServerTls {
    let named = users.iter().filter(|(user, _)| !user.is_empty());
    let named = named.map(|(user, files)| (user.clone(), files.load(Arc::clone(key_log))));
    let others = users[""].connector_or_broken(Arc::clone(key_log));
    ServerTls::new(others.with_users(named.collect()))
}

pub(crate) fn parse(table: &TableRows) -> Result<SslParams, String> {
    let mut params = SslParams::new();
    each(table, |row| {
        let path = |column| row.text(column).map(Into::into);
        let mut files = ServerFiles {
            mode: TlsMode::Require,
            prefix: "ssl",
            versions: versions(&row)?,
            ca: path("ssl_ca")?,
            capath: path("ssl_capath")?,
            cert: path("ssl_cert")?,
            key: path("ssl_key")?,
            crl: path("ssl_crl")?,
            crlpath: path("ssl_crlpath")?,
        };
        if files.names_authority() {
            files.mode = TlsMode::VerifyCa;
        }
        if files.cert.as_os_str().is_empty() != files.key.as_os_str().is_empty() {
            return Err(row.error("ssl_cert", "and ssl_key need each other"));
        }
        let users = params.entry(row.address()?).or_default();
        users.insert(row.text("username")?, files);
        Ok(())
    })?;
    Ok(params)
}

/// Checks a `*_servers_ssl_params` table, and returns LOAD's warnings. Other tables are ignored.
pub(crate) fn check_params(table: &TableRows) -> Result<Vec<String>, String> {
    if !table.table.ends_with("_servers_ssl_params") {
        return Ok(Vec::new());
    }
    parse(table)?;
    let warnings = each(table, |row| {
        let text = "is not used: only the strong suites of TLS 1.2 and 1.3 are offered";
        Ok((!row.text("ssl_cipher")?.is_empty()).then(|| row.error("ssl_cipher", text)))
    })?;
    Ok(warnings.into_iter().flatten().collect())
}

fn versions(row: &Row<'_>) -> Result<TlsVersions, String> {
    let column = if row.has("tls_version") {
        "tls_version"
    } else {
        "ssl_protocol_version_range"
    };
    parse_versions(&row.text(column)?).ok_or_else(|| {
        let forms =
            "must allow TLSv1.2 or TLSv1.3, as TLSv1.3, TLSv1.2,TLSv1.3 or TLSv1.2-TLSv1.3 do";
        row.error(column, forms)
    })
}

/// Reads versions and ranges, separated by commas. A range may lack either end.
fn parse_versions(list: &str) -> Option<TlsVersions> {
    let position = |name: &str, open: usize| match name.trim() {
        "" => Some(open),
        name if name.eq_ignore_ascii_case("TLSv1.0") => Some(0),
        name => VERSIONS
            .iter()
            .position(|one| one.eq_ignore_ascii_case(name)),
    };
    if list.trim().is_empty() {
        return Some(TlsVersions::Both);
    }
    let mut allowed = [false; VERSIONS.len()];
    for part in list.split(',').filter(|part| !part.trim().is_empty()) {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        let range = position(first, 0)?..=position(last, VERSIONS.len() - 1)?;
        allowed.get_mut(range)?.fill(true);
    }
    match allowed {
        [.., true, true] => Some(TlsVersions::Both),
        [.., true, false] => Some(TlsVersions::Only12),
        [.., false, true] => Some(TlsVersions::Only13),
        [.., false, false] => None,
    }
}

#[cfg(test)]
mod tests {
    use quorumsql_config::Protocol;
    use quorumsql_harness::random::SeededRandom;

    use super::*;
    use crate::variable_map::VariableMap;

    #[test]
    fn versions_are_read_as_both_client_libraries_write_them() {
        for (text, expected) in [
            ("", Some(TlsVersions::Both)),
            ("TLSv1.1, tlsv1.2", Some(TlsVersions::Only12)),
            ("TLSv1.3,", Some(TlsVersions::Only13)),
            ("TLSv1-TLSv1.3", Some(TlsVersions::Both)),
            ("TLSv1.3-", Some(TlsVersions::Only13)),
            ("TLSv1.3-TLSv1", None),
            ("TLSv1.1", None),
            ("1.3", None),
        ] {
            assert_eq!(parse_versions(text), expected, "{text}");
        }
    }

    #[test]
    fn tls_1_2_is_allowed_only_by_its_name_or_a_range() {
        let mut random = SeededRandom(1);
        let words = ["TLSv1", ".1", ".2", ".3", "TLSv1.3", "-", ",", " ", "é"];
        for _ in 0..5000 {
            let text = [(); 4].map(|()| random.of(&words)).concat();
            if parse_versions(&text).is_some_and(|read| read != TlsVersions::Only13) {
                assert!(text.contains("1.2") || text.contains('-') || text.trim().is_empty());
            }
        }
    }

    #[test]
    fn a_change_for_one_server_leaves_the_others_alone() {
        let variables = VariableMap::default();
        let from = variables.of(Protocol::Mysql);
        let servers = ["a", "b", "c"].map(|host| ServerAddress {
            host: host.into(),
            port: 3306,
        });
        let row = |user: &str| UserFiles::from([(user.into(), variables::server_files(&from))]);
        let key_log: Arc<dyn KeyLog> = Arc::new(rustls::NoKeyLog);
        let mut tls = TlsByServer::default();
        let mut load = |user, generation| {
            let rows = [
                (servers[0].clone(), row(user)),
                (servers[1].clone(), row("")),
            ];
            tls.refresh(&from, &rows.into(), generation, &key_log);
            servers.each_ref().map(|server| tls.of(server))
        };
        let (first, second, reloaded) = (load("ann", 0), load("bob", 0), load("bob", 1));
        assert!(first[0] != second[0] && first[1..] == second[1..]);
        assert!(second.iter().all(|old| !reloaded.contains(old)));
    }
}
