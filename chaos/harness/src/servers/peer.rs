//! What the proxies that we compare with are told alike.

use crate::certificates::Certified;

/// Settings of a proxy in front of one server of 127.0.0.1.
#[derive(Clone, Copy, Debug)]
pub struct PeerOptions<'a> {
    /// The server's port.
    pub server: u16,
    /// Most server connections, if it pools them.
    pub connections: u32,
    /// What clients that ask for TLS are shown; `None` = it offers none.
    pub certificate: Option<&'a Certified>,
    /// It speaks TLS with the server, and verifies nothing.
    pub server_tls: bool,
}

impl PeerOptions<'_> {
    /// Without TLS, and with more connections than any test has clients.
    #[must_use]
    pub fn plain(server: u16) -> Self {
        Self {
            server,
            connections: 400,
            certificate: None,
            server_tls: false,
        }
    }

    /// Writes the certificate and its key into `dir`, and returns their paths.
    pub(super) fn write_certificate(&self, dir: &std::path::Path) -> Option<[String; 2]> {
        let Certified {
            certificate, key, ..
        } = self.certificate?;
        Some(
            [("cert.pem", certificate), ("key.pem", key)].map(|(name, text)| {
                std::fs::write(dir.join(name), text).expect("the directory is ours");
                dir.join(name).display().to_string()
            }),
        )
    }
}
