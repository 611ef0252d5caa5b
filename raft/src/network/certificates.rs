//! Reads and writes the files under `tls/`.

use std::{
    fs,
    io::{self, Write},
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
};

use quorumsql_proto::peer as pb;

use super::{authority::Authority, login_secret};
use crate::own_file;
use crate::{error::StartError, identity::Layout};

/// The members' authority.
const CA: &str = "ca.pem";
const CA_KEY: &str = "ca-key.pem";
/// The authority that clients trust.
const CLIENT_CA: &str = "client-ca.pem";
const CLIENT_CA_KEY: &str = "client-ca-key.pem";
const PEER_CERT: &str = "peer-cert.pem";
const PEER_KEY: &str = "peer-key.pem";
/// The temporary names of the next certificate and key during a rotation.
const NEXT_CERT: &str = "peer-cert.next";
const NEXT_KEY: &str = "peer-key.next";
const SERVER_CERT: &str = "server-cert.pem";
const SERVER_KEY: &str = "server-key.pem";
const NEXT_SERVER_CERT: &str = "server-cert.next";
/// The path, under the data directory, of an optional RSA key from the operator, for MySQL clients that already have
/// the public key.
pub const MYSQL_RSA_KEY: &str = "tls/mysql-rsa-key.pem";

/// All files that `init` or `join` writes under `tls/`.
pub(crate) struct Bundle {
    pub(crate) ca: AuthorityFiles,
    /// `None` = an earlier build created the cluster, with one authority for both members and clients.
    pub(crate) client_ca: Option<AuthorityFiles>,
    pub(crate) peer_cert_pem: String,
    pub(crate) peer_key_pem: String,
    pub(crate) server: ServerFiles,
}

/// An authority, with its private key on voters only.
pub(crate) struct AuthorityFiles {
    pub(crate) cert_pem: String,
    pub(crate) key_pem: Option<String>,
}

/// The certificate and key of the client ports.
pub(crate) struct ServerFiles {
    pub(crate) cert_pem: String,
    pub(crate) key_pem: String,
}

impl Bundle {
    /// Keeps the certificate and authority that the clients of a former cluster trust. If the authority's key is
    /// missing, as on a learner, the new authority signs from now on, and `client-ca.pem` has both authorities.
    pub(crate) fn keep_client_trust(&mut self, former: &pb::ClientTrust) {
        if !former.server_cert_pem.is_empty() {
            self.server = ServerFiles {
                cert_pem: former.server_cert_pem.clone(),
                key_pem: former.server_key_pem.clone(),
            };
        }
        match &mut self.client_ca {
            Some(new) if former.ca_key_pem.is_empty() => new.cert_pem += &former.ca_pem,
            replaced => {
                *replaced = Some(AuthorityFiles {
                    cert_pem: former.ca_pem.clone(),
                    key_pem: Some(former.ca_key_pem.clone()),
                });
            }
        }
    }

    pub(crate) fn write(&self, layout: &Layout) -> io::Result<()> {
        self.ca.write(layout, CA, CA_KEY)?;
        if let Some(client_ca) = &self.client_ca {
            client_ca.write(layout, CLIENT_CA, CLIENT_CA_KEY)?;
        }
        write(layout, PEER_CERT, &self.peer_cert_pem, 0o644)?;
        write(layout, PEER_KEY, &self.peer_key_pem, 0o600)?;
        // This call also syncs the directory. Otherwise the identity file, written next, could survive a crash without
        // the keys.
        self.server.write(layout)
    }
}

/// What the clients of a node recognise its cluster by. Unreadable files are left out, so that they prevent no backup.
pub(crate) fn client_trust(layout: &Layout) -> pb::ClientTrust {
    let mut trust = pb::ClientTrust {
        login_secret: login_secret::load(layout).unwrap_or_default(),
        ..Default::default()
    };
    if let Ok(authority) = AuthorityFiles::read_for_clients(layout) {
        trust.ca_pem = authority.cert_pem;
        trust.ca_key_pem = authority.key_pem.unwrap_or_default();
    }
    if let Ok(server) = ServerFiles::read(layout) {
        trust.server_cert_pem = server.cert_pem;
        trust.server_key_pem = server.key_pem;
    }
    if let Ok(key) = own_file::read_pem_bytes(&layout.root().join(MYSQL_RSA_KEY)) {
        trust.mysql_rsa_key = key.into();
    }
    trust
}

/// Writes the RSA key of a former cluster, if it had one.
pub(crate) fn keep_mysql_rsa_key(layout: &Layout, former: &pb::ClientTrust) -> io::Result<()> {
    if former.mysql_rsa_key.is_empty() {
        return Ok(());
    }
    let path = layout.root().join(MYSQL_RSA_KEY);
    write_file(&path, &former.mysql_rsa_key, 0o600)
}

impl AuthorityFiles {
    /// Reads the authority that clients trust, which in a cluster of an earlier build is the members' authority.
    pub(crate) fn read_for_clients(layout: &Layout) -> Result<Self, StartError> {
        let (cert, key) = if layout.tls().join(CLIENT_CA).exists() {
            (CLIENT_CA, CLIENT_CA_KEY)
        } else {
            (CA, CA_KEY)
        };
        Ok(Self {
            cert_pem: read(layout, cert)?,
            key_pem: read(layout, key).ok(),
        })
    }

    /// `None` without the key.
    pub(crate) fn signer(&self) -> Option<Authority> {
        Some(Authority {
            cert_pem: self.cert_pem.clone(),
            key_pem: self.key_pem.clone()?,
        })
    }

    fn write(&self, layout: &Layout, cert: &str, key: &str) -> io::Result<()> {
        write(layout, cert, &self.cert_pem, 0o644)?;
        self.key_pem
            .as_ref()
            .map_or(Ok(()), |pem| write(layout, key, pem, 0o600))
    }

    /// Replaces the authority that clients trust.
    pub(crate) fn write_for_clients(&self, layout: &Layout) -> io::Result<()> {
        self.write(layout, CLIENT_CA, CLIENT_CA_KEY)
    }
}

impl ServerFiles {
    pub(crate) fn read(layout: &Layout) -> Result<Self, StartError> {
        Ok(Self {
            cert_pem: read(layout, SERVER_CERT)?,
            key_pem: read(layout, SERVER_KEY)?,
        })
    }

    /// Atomically replaces the certificate with another one for the same key.
    pub(crate) fn replace_certificate(layout: &Layout, cert_pem: &str) -> io::Result<()> {
        write(layout, NEXT_SERVER_CERT, cert_pem, 0o644)?;
        rename(layout, NEXT_SERVER_CERT, SERVER_CERT)
    }

    pub(crate) fn write(&self, layout: &Layout) -> io::Result<()> {
        write(layout, SERVER_CERT, &self.cert_pem, 0o644)?;
        write(layout, SERVER_KEY, &self.key_pem, 0o600)?;
        own_file::open(layout.tls())?.sync_all()
    }
}

/// This node's certificate for peers, its key, and the members' authority.
#[derive(PartialEq, Eq)]
pub(crate) struct PeerFiles {
    pub(crate) ca_pem: String,
    pub(crate) cert_pem: String,
    pub(crate) key_pem: String,
}

impl PeerFiles {
    pub(crate) fn paths(layout: &Layout) -> Vec<PathBuf> {
        [CA, PEER_CERT, PEER_KEY]
            .map(|name| layout.tls().join(name))
            .into()
    }

    pub(crate) fn read(layout: &Layout) -> Result<Self, StartError> {
        // Finishes a `replace_pair` that a crash interrupted between the two renames.
        if layout.tls().join(NEXT_CERT).exists() && !layout.tls().join(NEXT_KEY).exists() {
            rename(layout, NEXT_CERT, PEER_CERT).map_err(StartError::storage)?;
        }
        Ok(Self {
            ca_pem: read(layout, CA)?,
            cert_pem: read(layout, PEER_CERT)?,
            key_pem: read(layout, PEER_KEY)?,
        })
    }

    /// Writes certificate and key so that [`Self::read`] finds both or neither after a crash.
    pub(crate) fn replace_pair(&self, layout: &Layout) -> io::Result<()> {
        write(layout, NEXT_KEY, &self.key_pem, 0o600)?;
        write(layout, NEXT_CERT, &self.cert_pem, 0o644)?;
        rename(layout, NEXT_KEY, PEER_KEY)?;
        rename(layout, NEXT_CERT, PEER_CERT)
    }
}

/// Stores the keys that a promoted learner has fetched. The members' key is written last and atomically, because that
/// file marks the fetch as complete.
pub(crate) fn write_authorities(layout: &Layout, given: pb::Authorities) -> io::Result<()> {
    if !given.client_ca_pem.is_empty() {
        AuthorityFiles {
            cert_pem: given.client_ca_pem,
            key_pem: Some(given.client_ca_key_pem),
        }
        .write_for_clients(layout)?;
    }
    write(layout, "ca-key.next", &given.ca_key_pem, 0o600)?;
    rename(layout, "ca-key.next", CA_KEY)
}

fn rename(layout: &Layout, from: &str, to: &str) -> io::Result<()> {
    fs::rename(layout.tls().join(from), layout.tls().join(to))?;
    own_file::open(layout.tls())?.sync_all()
}

impl Authority {
    /// Loads the members' authority. Only voters have the key.
    pub(crate) fn load(layout: &Layout) -> Result<Self, StartError> {
        Ok(Self {
            cert_pem: read(layout, CA)?,
            key_pem: read(layout, CA_KEY)?,
        })
    }

    /// Loads the clients' authority, if the cluster has a separate one. Only voters have the key.
    pub(crate) fn load_for_clients(layout: &Layout) -> Result<Option<Self>, StartError> {
        if !layout.tls().join(CLIENT_CA).exists() {
            return Ok(None);
        }
        Ok(Some(Self {
            cert_pem: read(layout, CLIENT_CA)?,
            key_pem: read(layout, CLIENT_CA_KEY)?,
        }))
    }
}

/// Reads a PEM file. An operator may have appended an authority, perhaps with a byte order mark.
fn read(layout: &Layout, name: &str) -> Result<String, StartError> {
    let path = layout.tls().join(name);
    own_file::read_pem(&path).map_err(|e| StartError::Tls(format!("{}: {e}", path.display())))
}

fn write(layout: &Layout, name: &str, text: &str, mode: u32) -> io::Result<()> {
    write_file(&layout.tls().join(name), text.as_bytes(), mode)
}

pub(crate) fn write_file(path: &Path, bytes: &[u8], mode: u32) -> io::Result<()> {
    let mut file = fs::OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(true)
        .mode(mode)
        .open(path)?;
    file.write_all(bytes)?;
    file.sync_all()
}
