//! The options that all proxies of a comparison share.

use crate::certificates::Certified;

/// Settings of a proxy in front of one server of 127.0.0.1.
#[derive(Clone, Copy, Debug)]
pub struct PeerOptions<'a> {
    /// The server's port.
    pub server: u16,
    /// The most server connections, if the proxy pools connections.
    pub connections: u32,
    /// The certificate for clients that ask for TLS. With `None`, the proxy offers no TLS.
    pub certificate: Option<&'a Certified>,
    /// Whether the proxy uses TLS to the server, without verification.
    pub server_tls: bool,
    /// The words before PgBouncer's command line, such as those of valgrind.
    pub launcher: &'a [String],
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
            launcher: &[],
        }
    }

    /// Writes the certificate and the key into `dir`, and returns both paths.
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
