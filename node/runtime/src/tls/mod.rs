//! Loads certificates and keys: the node's certificate for clients of every port, and the
//! authorities that verify servers.
//!
//! Files are read at the start, when a variable that names a file changes, when a file is renewed
//! (`renewal`), and on `PROXYSQL RELOAD TLS` or SIGHUP. Existing connections keep their settings. An
//! unusable file never leads to plain text: the former files stay in use, and without former files
//! connections to servers fail with the reason.

pub(crate) mod clients;
mod key_log;
pub(crate) mod params;
mod renewal;
mod servers;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use anyhow::Context as _;
use parking_lot::Mutex;
use quorumsql_config::Protocol;
use quorumsql_config::tls::{ClientTls, TlsIdentity};
use quorumsql_host::renewal::Renewable;
use quorumsql_host::user_file;
use quorumsql_raft::{Consensus, expired_on};
use rustls::ServerConfig;
use sha2::{Digest as _, Sha256};
use tokio::sync::watch;

use self::key_log::KeyLogFile;

pub(crate) use self::clients::TlsForClients;
pub(crate) use self::params::{TlsByServer, check_params};
pub(crate) use self::servers::ServerFiles;

/// The ALPN name of gRPC's protocol.
const ALPN_HTTP2: &[u8] = b"h2";

/// The certificate that clients are shown, prepared for each kind of port.
#[derive(Clone, Debug)]
pub struct Shown {
    /// For clients of the MySQL ports.
    pub mysql: Arc<ClientTls>,
    /// For clients of the PostgreSQL ports.
    pub pgsql: Arc<ClientTls>,
    /// For clients of the gRPC port.
    pub grpc: Arc<ServerConfig>,
    /// For the MCP server, which terminates TLS in its own process.
    pub identity: Arc<TlsIdentity>,
    /// The key log for sessions with clients and with servers.
    pub key_log: Arc<KeyLogFile>,
    /// The number of reloads so far. A reload reads all files again, changed or not.
    pub(crate) generation: u64,
    /// The number of reloads and of renewals of any file so far.
    pub(crate) serial: u64,
}

/// The certificate of this node's client ports.
pub struct Certificates {
    chain: PathBuf,
    key: PathBuf,
    key_log: Arc<KeyLogFile>,
    /// The source of `shown`, without the counters.
    files: Renewable<Shown>,
    shown: watch::Sender<Arc<Shown>>,
    peer_files: Renewable<()>,
    /// The consensus handle, which reloads the peer port's files.
    peers: OnceLock<Consensus>,
    /// See [`Self::faults`].
    faults: Mutex<Vec<String>>,
}

impl std::fmt::Debug for Certificates {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Certificates")
            .field("chain", &self.chain)
            .finish_non_exhaustive()
    }
}

impl Certificates {
    /// Reads the certificate and the key. A relative `admin-ssl_keylog_file` is below `data_dir`.
    pub fn load(chain: PathBuf, key: PathBuf, data_dir: PathBuf) -> anyhow::Result<Arc<Self>> {
        let peer_files = Renewable::new(Consensus::peer_tls_files(&data_dir), || ());
        let key_log = Arc::new(KeyLogFile::new(data_dir));
        let paths = vec![chain.clone(), key.clone()];
        let files = Renewable::load(paths, || read(&chain, &key, &key_log))?;
        let shown = watch::Sender::new(Arc::new(files.get()));
        if let Err(error) = check_expiry(&chain) {
            tracing::error!("clients that verify certificates will refuse this node: {error}");
        }
        Ok(Arc::new(Self {
            chain,
            key,
            key_log,
            files,
            shown,
            peer_files,
            peers: OnceLock::new(),
            faults: Mutex::default(),
        }))
    }

    /// Makes later reloads also cover the peer port.
    pub fn include_peers(&self, consensus: Consensus) {
        self.peers.get_or_init(|| consensus);
    }

    /// Reloads the files for peers and for clients. If either reload fails, that side keeps its
    /// former files.
    pub fn reload(&self) -> anyhow::Result<()> {
        let report = |error: &anyhow::Error| {
            tracing::error!("TLS files are not reloaded, the former ones stay in use: {error:#}")
        };
        let peers = self
            .peer_files
            .reload(|| self.reload_peers())
            .inspect_err(report);
        self.files
            .reload(|| self.read_valid())
            .inspect_err(report)?;
        self.publish(true);
        peers.inspect(|()| {
            tracing::info!(
                generation = self.current().generation,
                "TLS files are reloaded; new connections use them"
            )
        })
    }

    /// Reloads only the certificate that clients are shown.
    pub fn reload_shown(&self) -> anyhow::Result<()> {
        self.files.reload(|| self.read_valid())?;
        self.publish(false);
        Ok(())
    }

    fn reload_peers(&self) -> anyhow::Result<()> {
        self.peers
            .get()
            .map_or(Ok(()), |peers| Ok(peers.reload_peer_tls()?))
    }

    fn read_valid(&self) -> anyhow::Result<Shown> {
        check_expiry(&self.chain)?;
        read(&self.chain, &self.key, &self.key_log)
    }

    /// Tells the subscribers that TLS settings have changed.
    fn publish(&self, is_reload: bool) {
        self.shown.send_modify(|shown| {
            *shown = Arc::new(Shown {
                generation: shown.generation + u64::from(is_reload),
                serial: shown.serial + 1,
                ..self.files.get()
            });
        });
    }

    /// Why changed TLS files of this node are not in use, one text for each refusal.
    pub fn faults(&self) -> Vec<String> {
        self.faults.lock().clone()
    }

    /// A secret derived from the private key: unknown to clients, and the same after a restart.
    pub fn secret(&self) -> io::Result<[u8; 32]> {
        let key = user_file::read_bytes(&self.key, user_file::MAX_PEM_BYTES);
        Ok(Sha256::new()
            .chain_update("looks of users that do not exist")
            .chain_update(key.map_err(io::Error::other)?)
            .finalize()
            .into())
    }

    /// The log of TLS session secrets.
    pub fn key_log(&self) -> &KeyLogFile {
        &self.key_log
    }

    /// The certificate for new connections.
    pub fn current(&self) -> Arc<Shown> {
        self.shown.borrow().clone()
    }

    /// Subscribes to reloads and renewals.
    pub fn watch(&self) -> watch::Receiver<Arc<Shown>> {
        self.shown.subscribe()
    }
}

impl Shown {
    /// The TLS settings for clients of `protocol`.
    pub fn of(&self, protocol: Protocol) -> &Arc<ClientTls> {
        match protocol {
            Protocol::Mysql => &self.mysql,
            Protocol::Pgsql => &self.pgsql,
        }
    }
}

fn check_expiry(chain: &Path) -> anyhow::Result<()> {
    match servers::read(chain).ok().and_then(|pem| expired_on(&pem)) {
        Some(date) => anyhow::bail!("{} expired on {date}: renew it", chain.display()),
        None => Ok(()),
    }
}

fn read(chain: &Path, key: &Path, key_log: &Arc<KeyLogFile>) -> anyhow::Result<Shown> {
    let identity = TlsIdentity::from_pem(&servers::read(chain)?, &servers::read(key)?);
    let pair = || format!("{} and {}", chain.display(), key.display());
    let identity = identity.with_context(pair)?;
    let tls = |protocol| {
        ClientTls::new(protocol, &identity, key_log.clone())
            .map(Arc::new)
            .map_err(|error| anyhow::anyhow!("{}: {error}", pair()))
    };
    let mysql = tls(Protocol::Mysql)?;
    let pgsql = tls(Protocol::Pgsql)?;
    let mut grpc = ServerConfig::clone(mysql.config());
    grpc.alpn_protocols = vec![ALPN_HTTP2.to_vec()];
    Ok(Shown {
        mysql,
        pgsql,
        grpc: Arc::new(grpc),
        identity: Arc::new(identity),
        key_log: key_log.clone(),
        generation: 0,
        serial: 0,
    })
}
