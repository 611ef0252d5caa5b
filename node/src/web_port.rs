//! Opens and closes the port of the web console as `admin-web_enabled` and `admin-web_port` say.

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::time::Duration;

use quorumsql_api::grpc::Protection;
use quorumsql_host::channel::LentSockets;
use quorumsql_host::config::{ListenSection, is_loopback};
use quorumsql_runtime::tls::Certificates;
use quorumsql_runtime::{Effective, Runtime};
use quorumsql_web::Web;

use crate::handover::Sockets;

/// The default of `admin-web_port`, which leaves the port to the bootstrap file.
const DEFAULT_PORT: u16 = 6080;
/// The time between two attempts to bind a port that is in use.
const RETRY: Duration = Duration::from_secs(1);

pub(crate) struct WebPort {
    listen: ListenSection,
    web: Web,
    runtime: Arc<Runtime>,
    certificates: Arc<Certificates>,
    /// The open socket, if any, which a restart passes to the next process.
    socket: LentSockets,
}

impl WebPort {
    pub(crate) fn new(
        listen: &ListenSection,
        web: Web,
        runtime: &Arc<Runtime>,
        certificates: &Arc<Certificates>,
        sockets: &mut Sockets,
    ) -> Self {
        let address = wanted(listen, &runtime.effective());
        Self {
            socket: sockets.lend(address.map(|one| one.to_string()).as_slice()),
            listen: listen.clone(),
            web,
            runtime: runtime.clone(),
            certificates: certificates.clone(),
        }
    }

    /// Follows the variables until the future is dropped.
    pub(crate) async fn run(self) {
        let mut changes = self.runtime.watch();
        loop {
            let address = wanted(&self.listen, &changes.borrow_and_update());
            let serving = async {
                match address {
                    Some(address) => self.keep_serving(address).await,
                    None => std::future::pending().await,
                }
            };
            let changed = changes.wait_for(|now| wanted(&self.listen, now) != address);
            tokio::select! {
                () = serving => {}
                changed = changed => if changed.is_err() { return },
            }
            self.socket.lock().clear();
        }
    }

    /// Serves the console, and retries after a failure. A port in use does not stop the node,
    /// because several nodes on one machine may share the default.
    async fn keep_serving(&self, address: SocketAddr) {
        let mut is_logged = false;
        loop {
            if let Err(error) = self.serve(address).await
                && !std::mem::replace(&mut is_logged, true)
            {
                tracing::error!(%address, %error, "the web console cannot listen; see listen.web and admin-web_port");
            }
            tokio::time::sleep(RETRY).await;
        }
    }

    async fn serve(&self, address: SocketAddr) -> io::Result<()> {
        let listener = tokio::net::TcpListener::from_std(self.bind(address)?)?;
        let (protection, scheme) = if self.listen.demands_tls(&address.to_string()) {
            (Protection::Tls(self.certificates.clone()), "https")
        } else {
            (Protection::Plain, "http")
        };
        if self.listen.allow_insecure && !is_loopback(address.ip()) {
            tracing::warn!(
                listener = "listen.web",
                "listens off loopback without demanding TLS because listen.allow_insecure is set"
            );
        }
        tracing::info!("the web console is at {scheme}://{address}/");
        self.web.clone().serve(listener, protection).await
    }

    /// Returns a duplicate descriptor of the inherited or new socket.
    fn bind(&self, address: SocketAddr) -> io::Result<TcpListener> {
        let mut open = self.socket.lock();
        let name = address.to_string();
        open.retain(|(other, _)| *other == name);
        if let Some((_, socket)) = open.first() {
            return Ok(socket.try_clone()?.into());
        }
        let listener = TcpListener::bind(address)?;
        listener.set_nonblocking(true)?;
        open.push((name, listener.try_clone()?.into()));
        Ok(listener)
    }
}

/// The address on which the console should listen; `None` if the console is off.
fn wanted(listen: &ListenSection, effective: &Effective) -> Option<SocketAddr> {
    address(listen, port(effective)?)
}

/// `admin-web_port`; `None` if the console is off.
pub(crate) fn port(effective: &Effective) -> Option<u16> {
    let variable = |name| effective.committed.variables.get(name);
    let port = variable("admin-web_port").and_then(|text| text.parse().ok());
    matches!(variable("admin-web_enabled"), Some("true" | "1"))
        .then_some(port.unwrap_or(DEFAULT_PORT))
}

/// The address in the bootstrap file, with `admin-web_port` applied.
pub(crate) fn address(listen: &ListenSection, port: u16) -> Option<SocketAddr> {
    let mut address: SocketAddr = listen.web.parse().ok()?;
    if port != DEFAULT_PORT {
        address.set_port(port);
    }
    Some(address)
}
