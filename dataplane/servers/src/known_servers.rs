//! Trust on first use for servers that get to see a password, like ssh's `known_hosts`.
//!
//! Some logins reveal the password to the server. MySQL's `caching_sha2_password` encrypts it with
//! a key that the server supplies, or sends it in clear text inside TLS; PostgreSQL's `password`
//! method does the latter. If no certificate authority vouches for the server, the node records the
//! key or certificate that it sees first. A server that later presents a different one gets no
//! password.
//!
//! A server has both a key and a certificate, and a login sees only one of them. So the two are
//! recorded apart: a change of `use_ssl` must not look like another server. That would show only
//! after the server's next restart, when its cache of logins is empty.

use std::collections::{BTreeMap, HashMap};
use std::fmt;
use std::fs::{self, OpenOptions};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::str::FromStr;

use data_encoding::{HEXLOWER, HEXLOWER_PERMISSIVE};
use parking_lot::Mutex;
use quorumsql_types::{ServerAddress, TlsMode};
use rustls::pki_types::SubjectPublicKeyInfoDer;
use rustls::pki_types::pem::PemObject as _;
use sha2::{Digest as _, Sha256};

/// SHA-256 of a server's public key or certificate (DER).
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Fingerprint([u8; 32]);

/// The kind of credential that a fingerprint identifies.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Credential {
    /// The RSA key that encrypts a password outside TLS.
    Key,
    /// The certificate of a TLS connection.
    Certificate,
}

/// A fingerprint that is trusted at some address.
#[derive(Clone, Copy, Debug)]
struct Record {
    fingerprint: Fingerprint,
    /// `None` if an operator or an earlier build wrote the record, which then counts for both
    /// kinds.
    kind: Option<Credential>,
}

/// The fingerprints that this node trusts. The file is read again whenever a fingerprint is
/// unknown, so manual additions need no restart.
#[derive(Debug, Default)]
pub struct KnownServers {
    state: Mutex<ServerKeys>,
}

#[derive(Debug, Default)]
struct ServerKeys {
    file: Option<PathBuf>,
    /// By `host:port`. An address that moves between machines may have several fingerprints.
    servers: BTreeMap<String, Vec<Record>>,
}

/// A server presented a key or certificate other than those recorded for its address.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error(
    "{server} shows the key or certificate {seen}, and was known by {}: it got no password. If it is the right server, run on this node: \
     quorumsql accept-server {server} {seen}",
    join(known)
)]
pub struct UnknownServer {
    server: String,
    seen: Fingerprint,
    known: Vec<Fingerprint>,
}

fn join(known: &[Fingerprint]) -> String {
    known
        .iter()
        .map(Fingerprint::to_string)
        .collect::<Vec<_>>()
        .join(", ")
}

impl Credential {
    const fn name(self) -> &'static str {
        match self {
            Self::Key => "key",
            Self::Certificate => "certificate",
        }
    }

    fn from_name(name: &str) -> Option<Self> {
        [Self::Key, Self::Certificate]
            .into_iter()
            .find(|kind| kind.name() == name)
    }
}

impl Fingerprint {
    /// The fingerprint of a DER certificate.
    #[must_use]
    pub fn of_certificate(der: &[u8]) -> Self {
        Self(Sha256::digest(der).into())
    }

    /// The fingerprint of a PEM public key as MySQL servers send it, or `None` if it is malformed.
    #[must_use]
    pub(crate) fn of_key(pem: &[u8]) -> Option<Self> {
        let end = pem
            .iter()
            .rposition(|byte| *byte != 0)
            .map_or(0, |last| last + 1);
        let key = SubjectPublicKeyInfoDer::from_pem_slice(&pem[..end]).ok()?;
        Some(Self(Sha256::digest(&key).into()))
    }
}

impl fmt::Display for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SHA256:{}", HEXLOWER.encode(&self.0))
    }
}

/// The text is not a valid fingerprint.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("expected SHA256: and 64 hexadecimal digits")]
pub struct InvalidFingerprint;

impl FromStr for Fingerprint {
    type Err = InvalidFingerprint;

    /// The prefix `SHA256:` and the colons that openssl puts between bytes are optional.
    fn from_str(text: &str) -> Result<Self, InvalidFingerprint> {
        let digits: Vec<u8> = text
            .trim_start_matches("SHA256:")
            .bytes()
            .filter(|byte| *byte != b':')
            .collect();
        let bytes = HEXLOWER_PERMISSIVE
            .decode(&digits)
            .map_err(|_| InvalidFingerprint)?;
        bytes.try_into().map(Self).map_err(|_| InvalidFingerprint)
    }
}

impl KnownServers {
    /// Loads the fingerprints in `file`, and appends new ones to it from then on.
    ///
    /// # Errors
    /// The file exists but cannot be read.
    pub fn use_file(&self, file: PathBuf) -> io::Result<()> {
        let mut state = self.state.lock();
        state.servers = read(&file)?;
        state.file = Some(file);
        Ok(())
    }

    /// Whether the server is known, but only by its key.
    pub(crate) fn lacks_certificate(&self, address: &ServerAddress) -> bool {
        let is_key = |record: &Record| record.kind == Some(Credential::Key);
        let state = self.state.lock();
        (state.servers.get(&address.to_string())).is_some_and(|known| known.iter().all(is_key))
    }

    /// Checks that a server presenting `seen` may be sent a password. The first fingerprint of each
    /// kind seen at an address is recorded and trusted.
    pub(crate) fn check(
        &self,
        address: &ServerAddress,
        mode: TlsMode,
        kind: Credential,
        seen: Fingerprint,
    ) -> Result<(), UnknownServer> {
        let server = address.to_string();
        // With `prefer`, the server chooses the kind, and an impostor would choose the unrecorded one.
        let applies = |record: &&Record| {
            mode == TlsMode::Prefer || record.kind.is_none_or(|recorded| recorded == kind)
        };
        let known = |state: &ServerKeys| -> Vec<Fingerprint> {
            let records = state.servers.get(&server).into_iter().flatten();
            records.filter(applies).map(|it| it.fingerprint).collect()
        };
        let mut state = self.state.lock();
        if known(&state).contains(&seen) {
            return Ok(());
        }
        // An operator may have added this fingerprint or removed the old one since the last read.
        if let Some(Ok(servers)) = state.file.as_deref().map(read) {
            state.servers = servers;
        }
        let known = known(&state);
        if known.contains(&seen) {
            return Ok(());
        }
        if !known.is_empty() {
            return Err(UnknownServer {
                server,
                seen,
                known,
            });
        }
        tracing::info!(server, kind = kind.name(), %seen, "server is known from now on: only this key or certificate gets passwords");
        // The kind has a line of its own, so that an earlier build still reads the other.
        let lines = format!("# {} {server} {seen}\n{server} {seen}", kind.name());
        if let Some(Err(error)) = state.file.as_deref().map(|file| append(file, &lines)) {
            tracing::warn!(%error, server, "a known server cannot be kept beyond the end of this process");
        }
        state.servers.entry(server).or_default().push(Record {
            fingerprint: seen,
            kind: Some(kind),
        });
        Ok(())
    }
}

/// Appends a trusted fingerprint to a node's file of known servers.
///
/// # Errors
/// The file cannot be written.
pub fn accept(file: &Path, server: &str, fingerprint: Fingerprint) -> io::Result<()> {
    append(file, &format!("{server} {fingerprint}"))
}

fn append(file: &Path, lines: &str) -> io::Result<()> {
    let mut file = OpenOptions::new().create(true).append(true).open(file)?;
    file.write_all(format!("{lines}\n").as_bytes())?;
    file.sync_all()
}

/// Parses lines of the form `host:port SHA256:…`, and skips all others. The same line behind
/// `# key` or `# certificate` gives its kind.
fn read(file: &Path) -> io::Result<BTreeMap<String, Vec<Record>>> {
    #[expect(clippy::disallowed_methods, reason = "the data plane's own file")]
    let text = match fs::read_to_string(file) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
        text => text?,
    };
    // The editor with which an operator removes a line may add a byte order mark.
    let text = text.trim_start_matches('\u{feff}');
    let entries = text.lines().filter_map(|line| {
        let (subject, fingerprint) = line.trim().rsplit_once(' ')?;
        Some((subject.trim(), fingerprint.parse::<Fingerprint>().ok()?))
    });
    let kinds: HashMap<(&str, Fingerprint), Credential> = (entries.clone())
        .filter_map(|(subject, fingerprint)| {
            let (kind, server) = subject.strip_prefix("# ")?.split_once(' ')?;
            Some(((server, fingerprint), Credential::from_name(kind)?))
        })
        .collect();
    let mut servers: BTreeMap<String, Vec<Record>> = BTreeMap::new();
    for (server, fingerprint) in entries.filter(|(subject, _)| !subject.starts_with('#')) {
        let kind = kinds.get(&(server, fingerprint)).copied();
        let records = servers.entry(server.to_owned()).or_default();
        records.push(Record { fingerprint, kind });
    }
    Ok(servers)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(host: &str) -> ServerAddress {
        ServerAddress {
            host: host.into(),
            port: 3306,
        }
    }

    fn plain(known: &KnownServers, host: &str, key: Fingerprint) -> Result<(), UnknownServer> {
        known.check(&address(host), TlsMode::Disable, Credential::Key, key)
    }

    #[test]
    fn a_key_and_a_certificate_are_known_apart_unless_the_server_chooses() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("known-servers");
        let [key, certificate, other] =
            [b"k", b"c", b"o"].map(|it| Fingerprint::of_certificate(it));
        // Each check is made after a restart.
        let trusts = |mode, kind, seen| {
            let known = KnownServers::default();
            known.use_file(file.clone()).unwrap();
            known.check(&address("db1"), mode, kind, seen).is_ok()
        };
        assert!(trusts(
            TlsMode::Require,
            Credential::Certificate,
            certificate
        ));
        assert!(trusts(
            TlsMode::Prefer,
            Credential::Certificate,
            certificate
        ));
        assert!(!trusts(TlsMode::Prefer, Credential::Key, key));
        assert!(trusts(TlsMode::Disable, Credential::Key, key));
        assert!(!trusts(TlsMode::Disable, Credential::Key, other));
        assert!(!trusts(TlsMode::Require, Credential::Certificate, other));
        assert!(trusts(
            TlsMode::Require,
            Credential::Certificate,
            certificate
        ));
        // A line without a kind may be of either.
        let alias = format!("# certificate db2:3306 {certificate}\ndb2:3306 {certificate}");
        fs::write(&file, format!("db1:3306 {certificate}\n{alias}\n")).unwrap();
        assert!(!trusts(TlsMode::Disable, Credential::Key, key));
        assert!(trusts(
            TlsMode::Require,
            Credential::Certificate,
            certificate
        ));
    }

    #[test]
    fn the_first_key_is_remembered_and_another_one_refused_until_it_is_accepted() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("known-servers");
        let [old, new] = [b"old", b"new"].map(|der| Fingerprint::of_certificate(der));
        let known = KnownServers::default();
        known.use_file(file.clone()).unwrap();
        assert_eq!(plain(&known, "db1", old), Ok(()));
        assert_eq!(
            plain(&known, "db2", new),
            Ok(()),
            "each address has its own"
        );
        // Simulate a restart.
        let known = KnownServers::default();
        known.use_file(file.clone()).unwrap();
        let refused = plain(&known, "db1", new).unwrap_err().to_string();
        assert!(
            refused.contains(&old.to_string())
                && refused.contains(&format!("quorumsql accept-server db1:3306 {new}")),
            "{refused}"
        );
        accept(&file, "db1:3306", new).unwrap();
        assert_eq!(
            (plain(&known, "db1", new), plain(&known, "db1", old)),
            (Ok(()), Ok(()))
        );
    }

    #[test]
    fn fingerprints_are_read_as_they_are_written() {
        let one = Fingerprint::of_certificate(b"x");
        let text = one.to_string();
        let digits = text.strip_prefix("SHA256:").unwrap().to_uppercase();
        let with_colons = digits
            .as_bytes()
            .chunks(2)
            .map(|pair| std::str::from_utf8(pair).unwrap())
            .collect::<Vec<_>>()
            .join(":");
        for text in [&text, &digits, &with_colons] {
            assert_eq!(text.parse(), Ok(one), "{text}");
        }
        for wrong in [
            "",
            "SHA256:",
            "SHA256:12",
            &digits.replace('A', "G").replace('0', "+"),
            &digits[1..],
        ] {
            assert_eq!(
                wrong.parse::<Fingerprint>(),
                Err(InvalidFingerprint),
                "{wrong}"
            );
        }
    }
}
