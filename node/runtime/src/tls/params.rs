//! `*_servers_ssl_params`: TLS settings for single servers and users.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use quorumsql_config::tls::{ServerTls, TlsVersions};
use quorumsql_config::{ServerAddress, TlsMode};
use quorumsql_store::command::TableRows;
use rustls::KeyLog;

use super::servers::{Loaded, ServerFiles, Source};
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
    of_variables: Option<Built>,
    of_rows: HashMap<ServerAddress, Built>,
}

/// The TLS settings of one server.
#[derive(Clone, Debug)]
struct Built {
    /// Each user's files, and their contents when `tls` was built.
    users: BTreeMap<String, (Arc<Source>, Loaded)>,
    tls: ServerTls,
}

impl Built {
    /// Builds the settings anew unless those of `old` are current. `users` must have an entry for
    /// the empty user name.
    fn refresh(
        old: Option<Self>,
        users: UserFiles,
        is_reload: bool,
        key_log: &Arc<dyn KeyLog>,
    ) -> Self {
        let old = old.filter(|old| {
            let known = old
                .users
                .iter()
                .map(|(user, (source, _))| (user, &source.files));
            known.eq(&users)
        });
        let Some(old) = old else {
            let open = |(user, files)| (user, Arc::new(Source::open(files)));
            return Self::new(users.into_iter().map(open), key_log);
        };
        if is_reload {
            old.users.values().for_each(|(source, _)| source.reload());
        }
        let mut known = old.users.values();
        if known.all(|(source, used)| Arc::ptr_eq(&source.loaded.get(), used)) {
            return old;
        }
        let sources = old.users.into_iter();
        Self::new(sources.map(|(user, (source, _))| (user, source)), key_log)
    }

    fn new(
        sources: impl Iterator<Item = (String, Arc<Source>)>,
        key_log: &Arc<dyn KeyLog>,
    ) -> Self {
        let mut users = BTreeMap::new();
        for (user, source) in sources {
            let loaded = source.loaded.get();
            users.insert(user, (source, loaded));
        }
        let connector = |user: &str| {
            let (source, loaded) = &users[user];
            source.files.connector(loaded, Arc::clone(key_log))
        };
        let named = users.keys().filter(|user| !user.is_empty());
        let named = named.map(|user| (user.clone(), ServerTls::new(connector(user))));
        let tls = ServerTls::new(connector("").with_users(named.collect()));
        Self { users, tls }
    }
}

impl TlsByServer {
    /// The TLS settings for `server`.
    pub(crate) fn of(&self, server: &ServerAddress) -> ServerTls {
        let built = self.of_rows.get(server).or(self.of_variables.as_ref());
        built.map(|built| built.tls.clone()).unwrap_or_default()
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
        let is_reload = old.generation != generation;
        self.generation = generation;
        let common = variables::server_files(from);
        for (server, rows) in params {
            let mut users = rows.clone();
            for files in users.values_mut() {
                files.mode = variables::explicit_mode(from).unwrap_or(files.mode);
            }
            users.entry(String::new()).or_insert_with(|| common.clone());
            let built = Built::refresh(old.of_rows.remove(server), users, is_reload, key_log);
            self.of_rows.insert(server.clone(), built);
        }
        let users = UserFiles::from([(String::new(), common)]);
        self.of_variables = Some(Built::refresh(old.of_variables, users, is_reload, key_log));
    }

    /// Reads renewed files for the next [`Self::refresh`], and returns whether there were any.
    pub(super) fn renew(&self, faults: &mut Vec<String>) -> bool {
        let servers = self.of_variables.iter().chain(self.of_rows.values());
        let mut is_renewed = false;
        for (source, _) in servers.flat_map(|built| built.users.values()) {
            is_renewed |= source.renew();
            faults.extend(source.loaded.fault());
        }
        is_renewed
    }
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
    use quorumsql_basics::random::SeededRandom;
    use quorumsql_config::Protocol;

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
        let first = load("ann", 0);
        let second = load("bob", 0);
        let reloaded = load("bob", 1);
        assert!(first[0] != second[0] && first[1..] == second[1..]);
        assert!(second.iter().all(|old| !reloaded.contains(old)));
    }
}
