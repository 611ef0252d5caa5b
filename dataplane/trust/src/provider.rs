//! Chooses the cryptography of all TLS in the program.

use rustls::crypto::CryptoProvider;
use rustls::{ClientConfig, ConfigBuilder, ServerConfig, WantsVerifier};

/// The algorithms of `ring`.
#[must_use]
#[expect(deprecated, reason = "it lacks only post-quantum key exchange")]
pub fn ring_provider() -> CryptoProvider {
    rustls::crypto::ring::default_provider()
}

/// Begins a client's configuration, for TLS 1.2 and 1.3.
#[must_use]
pub fn client_builder() -> ConfigBuilder<ClientConfig, WantsVerifier> {
    ClientConfig::builder_with_provider(ring_provider().into())
        .with_safe_default_protocol_versions()
        .expect("ring has ciphers for both versions")
}

/// Begins a server's configuration, for TLS 1.2 and 1.3.
#[must_use]
pub fn server_builder() -> ConfigBuilder<ServerConfig, WantsVerifier> {
    ServerConfig::builder_with_provider(ring_provider().into())
        .with_safe_default_protocol_versions()
        .expect("ring has ciphers for both versions")
}
