//! Builds the HTTP client of an embedding service: URL, key, TLS and proxy.

use std::error::Error;
use std::net::IpAddr;
use std::time::Duration;

use quorumsql_host::tls;
use reqwest::dns::{Addrs, Name, Resolve, Resolving};
use reqwest::header::{AUTHORIZATION, HeaderMap, HeaderName, HeaderValue};
use reqwest::{Client, Proxy, Url};

use crate::config::Endpoint;

const CONNECT_TIME: Duration = Duration::from_secs(5);
const METADATA_ADDRESS: &str = "it has a link-local address, as the metadata services of clouds do";

/// The address of `POST /embeddings`, with the query of `base_url`.
pub(super) fn address(base_url: &str) -> Result<Url, String> {
    let mut url = checked(base_url)?;
    let base = url
        .path()
        .trim_end_matches('/')
        .trim_end_matches("/embeddings");
    url.set_path(&format!("{base}/embeddings"));
    Ok(url)
}

fn checked(url: &str) -> Result<Url, String> {
    let url = Url::parse(url).map_err(|error| error.to_string())?;
    let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
    if host.parse().is_ok_and(is_metadata_address) {
        return Err(METADATA_ADDRESS.into());
    }
    Ok(url)
}

fn key_header(endpoint: &Endpoint, url: &Url) -> Result<HeaderMap, String> {
    let Some(key) = endpoint.api_key.clone()? else {
        return Ok(HeaderMap::new());
    };
    let is_azure = url.query_pairs().any(|(name, _)| name == "api-version");
    let name = match &endpoint.api_key_header {
        Some(stated) => stated.clone(),
        None if is_azure => HeaderName::from_static("api-key"),
        None => AUTHORIZATION,
    };
    let scheme = if name == AUTHORIZATION { "Bearer " } else { "" };
    let value = HeaderValue::try_from(format!("{scheme}{}", key.0));
    let mut value = value.map_err(|_| "its key has characters that a header cannot have")?;
    value.set_sensitive(true);
    Ok(HeaderMap::from_iter([(name, value)]))
}

pub(super) fn root_cause(error: &(dyn Error + 'static)) -> String {
    error.source().map_or_else(|| error.to_string(), root_cause)
}

pub(super) fn build(endpoint: &Endpoint, url: &Url) -> Result<Client, String> {
    // reqwest uses the process's default TLS provider. An error only means that one is installed
    // already.
    let _installed = quorumsql_trust::ring_provider().install_default();
    let mut builder = Client::builder()
        .default_headers(key_header(endpoint, url)?)
        .user_agent(concat!("quorumsql/", env!("CARGO_PKG_VERSION")))
        .connect_timeout(CONNECT_TIME)
        .redirect(reqwest::redirect::Policy::none())
        .no_proxy()
        .dns_resolver(Resolver);
    if let Some(proxy) = endpoint.proxy.clone()? {
        let proxy = checked(&proxy.0).map_err(|why| format!("http_proxy: {why}"))?;
        builder = builder.proxy(Proxy::all(proxy).map_err(|_| "http_proxy is invalid")?);
    }
    let builder = match endpoint.tls_ca.as_deref() {
        // A host without the system's authorities can still use plain HTTP.
        None if url.scheme() == "http" => builder.tls_certs_only([]),
        ca => {
            let config = tls::https_client(ca).map_err(|error| format!("tls_ca: {error:#}"))?;
            builder.tls_backend_preconfigured(config)
        }
    };
    builder.build().map_err(|error| root_cause(&error))
}

/// Whether a cloud may offer its machine's credentials at `address`.
pub(super) fn is_metadata_address(address: IpAddr) -> bool {
    match address.to_canonical() {
        IpAddr::V4(address) => address.is_link_local(),
        IpAddr::V6(address) => {
            address.is_unicast_link_local() || address.segments()[..2] == [0xfd00, 0xec2]
        }
    }
}

/// Refuses metadata addresses at connection time, so that a name cannot be pointed at one after an
/// earlier check.
struct Resolver;

impl Resolve for Resolver {
    fn resolve(&self, name: Name) -> Resolving {
        Box::pin(async move {
            let addresses: Vec<_> = tokio::net::lookup_host((name.as_str(), 0)).await?.collect();
            if addresses.iter().any(|it| is_metadata_address(it.ip())) {
                return Err(METADATA_ADDRESS.into());
            }
            Ok(Box::new(addresses.into_iter()) as Addrs)
        })
    }
}
