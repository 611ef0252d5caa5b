//! Fetches the issuer's metadata and its key set over HTTP.

use std::error::Error;

use quorumsql_ai_tool::first_chars;
use quorumsql_host::tls;
use reqwest::{Client, StatusCode, Url};
use serde_json::Value;

use super::jwt::Key;
use super::urls::Urls;

/// The largest document of metadata or keys.
const MAX_DOCUMENT_BYTES: usize = 1 << 20;
/// The most keys that are kept. A token without a key id is tried with each.
const MAX_KEYS: usize = 64;
/// How much of a document's value an error repeats.
const MAX_QUOTED_CHARS: usize = 200;

/// The URL of the issuer's key set, from the first valid metadata.
pub(super) async fn find_key_set(urls: &Urls) -> Result<Url, String> {
    let mut first_error = None;
    for place in urls.issuer_metadata() {
        let found = match get(&place).await {
            Ok(Some(metadata)) => key_set_of(urls, &metadata),
            Ok(None) => continue,
            Err(why) => Err(why),
        };
        match found {
            Ok(url) => return Ok(url),
            Err(why) => first_error = first_error.or(Some(format!("{place}: {why}"))),
        }
    }
    Err(first_error
        .unwrap_or_else(|| format!("{} has no metadata under /.well-known", urls.issuer)))
}

fn key_set_of(urls: &Urls, metadata: &Value) -> Result<Url, String> {
    let issuer = metadata["issuer"].as_str().unwrap_or_default();
    if issuer != urls.issuer {
        let issuer = first_chars(issuer, MAX_QUOTED_CHARS);
        return Err(format!("its issuer {issuer:?} is not mcp-oauth_issuer"));
    }
    let jwks_uri = metadata["jwks_uri"].as_str().ok_or("it has no jwks_uri")?;
    urls.key_set(jwks_uri)
        .ok_or_else(|| "its jwks_uri needs HTTPS".into())
}

/// The keys at `url` that can verify a token.
pub(super) async fn fetch_keys(url: &Url) -> Result<Vec<Key>, String> {
    let shown = first_chars(url.as_str(), MAX_QUOTED_CHARS);
    let document = get(url).await.map_err(|why| format!("{shown}: {why}"))?;
    let keys = document.as_ref().and_then(|it| it["keys"].as_array());
    let keys = keys.ok_or_else(|| format!("{shown}: there is no key set"))?;
    Ok(keys.iter().filter_map(Key::of_jwk).take(MAX_KEYS).collect())
}

/// The JSON document at `url`; `None` for status 404.
async fn get(url: &Url) -> Result<Option<Value>, String> {
    let failed = |error: reqwest::Error| root_cause(&error);
    let request = client(url)?.get(url.clone());
    let request = request.header(reqwest::header::ACCEPT, "application/json");
    let mut response = request.send().await.map_err(failed)?;
    match response.status() {
        StatusCode::OK => {}
        StatusCode::NOT_FOUND => return Ok(None),
        status => return Err(format!("status {status}")),
    }
    let mut body = Vec::new();
    while let Some(chunk) = response.chunk().await.map_err(failed)? {
        if body.len() + chunk.len() > MAX_DOCUMENT_BYTES {
            return Err(format!("the answer exceeds {MAX_DOCUMENT_BYTES} bytes"));
        }
        body.extend_from_slice(&chunk);
    }
    serde_json::from_slice(&body)
        .map(Some)
        .map_err(|_| "the answer is no JSON".into())
}

/// A client for one request, so that a new authority of the system counts without a restart.
fn client(url: &Url) -> Result<Client, String> {
    // reqwest uses the process's default TLS provider. An error only means that one is installed
    // already.
    let _installed = quorumsql_trust::ring_provider().install_default();
    let builder = Client::builder()
        .user_agent(concat!("quorumsql/", env!("CARGO_PKG_VERSION")))
        // A redirect could lead to a URL without TLS.
        .redirect(reqwest::redirect::Policy::none())
        .no_proxy();
    let builder = match url.scheme() {
        // A host without the system's authorities can still use loopback.
        "http" => builder.tls_certs_only([]),
        _ => {
            let config = tls::https_client(None).map_err(|error| format!("{error:#}"))?;
            builder.tls_backend_preconfigured(config)
        }
    };
    builder.build().map_err(|error| root_cause(&error))
}

fn root_cause(error: &(dyn Error + 'static)) -> String {
    error.source().map_or_else(|| error.to_string(), root_cause)
}
