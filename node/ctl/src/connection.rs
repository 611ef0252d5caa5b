//! Finds the node to ask and the admin password, and connects.

use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use quorumsql_host::config::{ConfigError, NodeConfig, served};
use quorumsql_host::user_file::FileError;
use quorumsql_host::{admin_password, ctl_socket, tls};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tonic::metadata::AsciiMetadataValue;
use tonic::service::interceptor::{InterceptedService, Interceptor};
use tonic::transport::{Channel, ClientTlsConfig, Endpoint};

use crate::args::GrpcArgs;
use crate::exit::ExitError;

const DEFAULT_ENDPOINT: &str = "127.0.0.1:6034";
/// The default admin account, and also its default password.
const ADMIN: &str = "admin";

/// A gRPC channel that sends the admin's credentials with every call.
pub(crate) type Connection = InterceptedService<Channel, Authorization>;

/// Adds the `authorization` header to every call.
pub(crate) struct Authorization {
    /// `None` on the local socket if the caller names no account. Access to the data directory then
    /// replaces the password.
    header: Option<AsciiMetadataValue>,
    /// Keeps the path of the socket valid while the channel may reconnect.
    _socket: Option<ctl_socket::Address>,
}

impl Interceptor for Authorization {
    fn call(&mut self, mut request: tonic::Request<()>) -> tonic::Result<tonic::Request<()>> {
        if let Some(header) = self.header.clone() {
            request.metadata_mut().insert("authorization", header);
        }
        Ok(request)
    }
}

/// Connects through the local node's socket if the caller may open the socket and the arguments do
/// not ask for TCP. Otherwise connects by TCP.
pub(crate) async fn connect_for(
    args: &GrpcArgs,
    call_time: Duration,
) -> anyhow::Result<Connection> {
    let password = given_password(args)?;
    let config = args.config.as_deref().map(named_config).transpose()?;
    if args.endpoint.is_none() && args.ca.is_none() {
        let data_dir = config.clone().unwrap_or_else(host_config).node.data_dir;
        let mut local = open_socket(&data_dir, call_time).await;
        if local.is_none() && config.is_none() {
            local = open_socket_of_served_file(call_time).await?;
        }
        if let Some((channel, socket)) = local {
            let names_account = password.is_some() || args.user != ADMIN;
            let header = names_account.then(|| basic(&args.user, password.as_deref()));
            let authorization = Authorization {
                header: header.transpose()?,
                _socket: Some(socket),
            };
            return Ok(InterceptedService::new(channel, authorization));
        }
    }
    let (address, password) = match (&args.endpoint, &config) {
        (Some(endpoint), _) => (endpoint.as_str(), password),
        // `--ca` asks for the port, or the node has no socket open.
        (None, Some(config)) if password.is_none() => {
            let kept = admin_password::kept(&config.node.data_dir)?;
            (config.listen.grpc.as_str(), kept)
        }
        (None, Some(config)) => (config.listen.grpc.as_str(), password),
        (None, None) => (DEFAULT_ENDPOINT, password),
    };
    let authorization = Authorization {
        header: Some(basic(&args.user, password.as_deref())?),
        _socket: None,
    };
    let channel = open_port(address, args.ca.as_deref(), call_time).await?;
    Ok(InterceptedService::new(channel, authorization))
}

/// Connects to a node's gRPC port with a user and password.
pub(crate) async fn connect_to(
    address: &str,
    ca: Option<&Path>,
    (user, password): (&str, &str),
    call_time: Duration,
) -> anyhow::Result<Connection> {
    let authorization = Authorization {
        header: Some(basic(user, Some(password))?),
        _socket: None,
    };
    let channel = open_port(address, ca, call_time).await?;
    Ok(InterceptedService::new(channel, authorization))
}

/// Reads the bootstrap file that `--config file` means. For root, a service may serve `file`.
#[expect(
    clippy::disallowed_methods,
    reason = "ctl only reads the data directory"
)]
fn named_config(file: &Path) -> Result<NodeConfig, ConfigError> {
    NodeConfig::load(Some(&served::resolve(file))).or_else(|error| {
        let bootstrap = served::bootstrap_of_service(file).ok_or(error)?;
        NodeConfig::load(Some(&bootstrap))
    })
}

/// Reads the default bootstrap file. Errors are tolerated, so that `ctl` can still reach a running
/// node.
#[expect(
    clippy::disallowed_methods,
    reason = "ctl only reads the data directory"
)]
fn host_config() -> NodeConfig {
    match NodeConfig::load(None) {
        Ok(config) => return config,
        Err(ConfigError::Read {
            source: FileError::Io(error),
            ..
        }) if error.kind() == ErrorKind::PermissionDenied => {}
        Err(error) => eprintln!("warning: {:#}", anyhow::Error::from(error)),
    }
    NodeConfig::default()
}

/// Returns `None` if the caller may not open the socket, or no node listens there.
async fn open_socket(
    data_dir: &Path,
    call_time: Duration,
) -> Option<(Channel, ctl_socket::Address)> {
    let socket = ctl_socket::Address::open(data_dir).ok()?;
    let endpoint = endpoint(format!("unix://{}", socket.path()), call_time).ok()?;
    Some((endpoint.connect().await.ok()?, socket))
}

/// Finds the node that this user has started with `quorumsql run FILE`; for root, also that of a service.
#[expect(
    clippy::disallowed_methods,
    reason = "ctl only reads the data directory"
)]
async fn open_socket_of_served_file(
    call_time: Duration,
) -> anyhow::Result<Option<(Channel, ctl_socket::Address)>> {
    let mut running = Vec::new();
    for bootstrap in served::all_bootstraps() {
        if let Ok(config) = NodeConfig::load(Some(&bootstrap)) {
            running.extend(open_socket(&config.node.data_dir, call_time).await);
        }
    }
    anyhow::ensure!(
        running.len() < 2,
        "several nodes run here: name the file that yours serves with --config"
    );
    Ok(running.pop())
}

async fn open_port(
    address: &str,
    ca: Option<&Path>,
    call_time: Duration,
) -> anyhow::Result<Channel> {
    anyhow::ensure!(
        !address.is_empty(),
        "listen.grpc is empty: this node has no admin gRPC"
    );
    let scheme = if ca.is_some() { "https" } else { "http" };
    let mut endpoint = endpoint(format!("{scheme}://{address}"), call_time)?;
    if ca.is_some() {
        let verifier = Arc::new(tls::verifier(ca)?);
        endpoint = endpoint.tls_config_with_verifier(ClientTlsConfig::new(), verifier)?;
    }
    let unreachable = || {
        ExitError::from(tonic::Status::unavailable(format!(
            "no answer from {address}; is the node running?"
        )))
    };
    let channel = endpoint.connect().await.with_context(unreachable)?;
    anyhow::ensure!(
        ca.is_some() || !demands_tls(address).await,
        "the port {address} needs TLS: give --ca with a copy of a node's tls/client-ca.pem"
    );
    Ok(channel)
}

/// Whether the port answers HTTP/2 in plain text with a TLS alert. The channel itself would only
/// report a broken connection, and only after it has sent the password.
async fn demands_tls(address: &str) -> bool {
    /// RFC 9113, section 3.4.
    const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
    /// RFC 8446, section 5.1.
    const ALERT: u8 = 21;
    const PATIENCE: Duration = Duration::from_secs(1);
    let first_byte = async {
        let mut socket = TcpStream::connect(address).await?;
        socket.write_all(PREFACE).await?;
        socket.read_u8().await
    };
    matches!(
        tokio::time::timeout(PATIENCE, first_byte).await,
        Ok(Ok(ALERT))
    )
}

fn endpoint(uri: String, call_time: Duration) -> anyhow::Result<Endpoint> {
    Ok(Endpoint::from_shared(uri)?
        .connect_timeout(Duration::from_secs(5))
        .timeout(call_time)
        .http2_keep_alive_interval(Duration::from_secs(20)))
}

fn given_password(args: &GrpcArgs) -> anyhow::Result<Option<String>> {
    match &args.password_file {
        Some(file) => admin_password::read(file).map(Some),
        None => Ok(std::env::var("QUORUMSQL_ADMIN_PASSWORD").ok()),
    }
}

fn basic(user: &str, password: Option<&str>) -> anyhow::Result<AsciiMetadataValue> {
    let account = format!("{user}:{}", password.unwrap_or(ADMIN));
    Ok(format!("Basic {}", STANDARD.encode(account)).parse()?)
}
