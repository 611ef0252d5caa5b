//! Trust on first use for servers that get to see a password, like ssh's `known_hosts`.
//!
//! Some logins reveal the password to the server. MySQL's `caching_sha2_password` encrypts it with
//! a key that the server supplies, or sends it in clear text inside TLS; PostgreSQL's `password`
//! method does the latter. If no certificate authority vouches for the server, the node records the
//! key or certificate that it sees first. A server that later presents a different one gets no
//! password.

use std::collections::BTreeMap;
use std::fmt;
use std::fs::{self, OpenOptions};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::str::FromStr;

use parking_lot::Mutex;
use quorumsql_types::ServerAddress;
use rustls::pki_types::SubjectPublicKeyInfoDer;
use rustls::pki_types::pem::PemObject as _;
use sha2::{Digest as _, Sha256};

/// SHA-256 of a server's public key or certificate (DER).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Fingerprint([u8; 32]);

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
    servers: BTreeMap<String, Vec<Fingerprint>>,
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
        f.write_str("SHA256:")?;
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

/// The text is not a valid fingerprint.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("expected SHA256: and 64 hexadecimal digits")]
pub struct NoFingerprint;

impl FromStr for Fingerprint {
    type Err = NoFingerprint;

    /// The prefix `SHA256:` and the colons that openssl puts between bytes are optional.
    fn from_str(text: &str) -> Result<Self, NoFingerprint> {
        let digits: Vec<u8> = text
            .trim_start_matches("SHA256:")
            .bytes()
            .filter(|byte| *byte != b':')
            .collect();
        if digits.len() != 64 {
            return Err(NoFingerprint);
        }
        let mut bytes = [0; 32];
        for (byte, pair) in bytes.iter_mut().zip(digits.chunks(2)) {
            let pair = std::str::from_utf8(pair)
                .ok()
                .filter(|pair| pair.bytes().all(|digit| digit.is_ascii_hexdigit()));
            *byte = pair
                .and_then(|pair| u8::from_str_radix(pair, 16).ok())
                .ok_or(NoFingerprint)?;
        }
        Ok(Self(bytes))
    }
}

impl KnownServers {
    /// Loads the fingerprints in `file`, and appends new ones to it from then on.
    ///
    /// # Errors
    /// The file exists but cannot be read.
    pub fn keep_in(&self, file: PathBuf) -> io::Result<()> {
        let mut state = self.state.lock();
        state.servers = read(&file)?;
        state.file = Some(file);
        Ok(())
    }

    /// Checks that a server presenting `seen` may be sent a password. The first fingerprint seen at
    /// an address is recorded and trusted.
    pub(crate) fn check(
        &self,
        address: &ServerAddress,
        seen: Fingerprint,
    ) -> Result<(), UnknownServer> {
        let server = address.to_string();
        let mut state = self.state.lock();
        if state
            .servers
            .get(&server)
            .is_some_and(|known| known.contains(&seen))
        {
            return Ok(());
        }
        // An operator may have added this fingerprint or removed the old one since the last read.
        if let Some(Ok(servers)) = state.file.as_deref().map(read) {
            state.servers = servers;
        }
        match state.servers.get(&server) {
            Some(known) if known.contains(&seen) => Ok(()),
            Some(known) => Err(UnknownServer {
                server,
                seen,
                known: known.clone(),
            }),
            None => {
                tracing::info!(server, %seen, "server is known from now on: only this key or certificate gets passwords");
                if let Some(Err(error)) = state
                    .file
                    .as_deref()
                    .map(|file| accept(file, &server, seen))
                {
                    tracing::warn!(%error, server, "a known server cannot be kept beyond the end of this process");
                }
                state.servers.insert(server, vec![seen]);
                Ok(())
            }
        }
    }
}

/// Appends a trusted fingerprint to a node's file of known servers.
///
/// # Errors
/// The file cannot be written.
pub fn accept(file: &Path, server: &str, fingerprint: Fingerprint) -> io::Result<()> {
    let mut file = OpenOptions::new().create(true).append(true).open(file)?;
    file.write_all(format!("{server} {fingerprint}\n").as_bytes())?;
    file.sync_all()
}

/// Parses lines of the form `host:port SHA256:…`, and skips all others.
fn read(file: &Path) -> io::Result<BTreeMap<String, Vec<Fingerprint>>> {
    #[expect(clippy::disallowed_methods, reason = "the data plane's own file")]
    let text = match fs::read_to_string(file) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
        text => text?,
    };
    // The editor with which an operator removes a line may add a byte order mark.
    let text = text.trim_start_matches('\u{feff}');
    let mut servers: BTreeMap<String, Vec<Fingerprint>> = BTreeMap::new();
    for (server, fingerprint) in text.lines().filter_map(|line| line.trim().split_once(' ')) {
        if let Ok(fingerprint) = fingerprint.trim().parse() {
            servers
                .entry(server.to_owned())
                .or_default()
                .push(fingerprint);
        }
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

    #[test]
    fn the_first_key_is_remembered_and_another_one_refused_until_it_is_accepted() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("known-servers");
        let [old, new] = [b"old", b"new"].map(|der| Fingerprint::of_certificate(der));
        let known = KnownServers::default();
        known.keep_in(file.clone()).unwrap();
        assert_eq!(known.check(&address("db1"), old), Ok(()));
        assert_eq!(
            known.check(&address("db2"), new),
            Ok(()),
            "each address has its own"
        );
        // Simulate a restart.
        let known = KnownServers::default();
        known.keep_in(file.clone()).unwrap();
        let refused = known.check(&address("db1"), new).unwrap_err().to_string();
        assert!(
            refused.contains(&old.to_string())
                && refused.contains(&format!("quorumsql accept-server db1:3306 {new}")),
            "{refused}"
        );
        accept(&file, "db1:3306", new).unwrap();
        assert_eq!(
            (
                known.check(&address("db1"), new),
                known.check(&address("db1"), old)
            ),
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
            assert_eq!(wrong.parse::<Fingerprint>(), Err(NoFingerprint), "{wrong}");
        }
    }
}
