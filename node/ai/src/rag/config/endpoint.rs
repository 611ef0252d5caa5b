//! A row of `genai_endpoints`.

use std::path::PathBuf;
use std::time::Duration;

use quorumsql_proto::ai;
use reqwest::Url;

use super::plain_name;

/// A service or a folder that turns texts into vectors.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Endpoint {
    /// `endpoint_id`.
    pub id: String,
    /// `base_url`.
    pub location: Location,
    /// The model of sources that name none.
    pub model: String,
    /// What `api_key_ref` refers to on this node, or why it cannot be read there.
    pub api_key: Result<Option<Secret>, String>,
    /// For one request, unless the source has its own.
    pub timeout: Duration,
    /// Requests at once.
    pub max_inflight: usize,
    /// Requests a second.
    pub max_rps: u32,
    /// Whether texts leave the house.
    pub is_cloud: bool,
    /// A PEM file with the authorities to trust instead of the system's.
    pub tls_ca: Option<PathBuf>,
    pub(super) is_active: bool,
}

/// Where a model is.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Location {
    /// An OpenAI-compatible service, such as `https://api.openai.com/v1`; no slash at the end.
    Url(String),
    /// A folder with `model.onnx` and `tokenizer.json`.
    Folder(PathBuf),
}

/// A key. It is never printed.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(pub String);

impl std::fmt::Debug for Secret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("********")
    }
}

impl Endpoint {
    /// Parses a row.
    ///
    /// # Errors
    /// The row, the column and the reason. It quotes no value: that may be a key.
    pub fn parse(row: &ai::Endpoint) -> Result<Self, String> {
        let at = |column: &'static str| {
            move |why: String| format!("genai_endpoints ({}): {column} {why}", row.id)
        };
        if !row.tls_ca.is_empty() && !row.tls_ca.starts_with('/') {
            return Err(at("tls_ca")("must be an absolute path".into()));
        }
        let api_key = match (row.api_key.as_str(), row.api_key_error.as_str()) {
            ("", "") => Ok(None),
            (key, "") => Ok(Some(Secret(key.into()))),
            (_, why) => Err(format!(
                "the key of the endpoint {} cannot be read: {why}",
                row.id
            )),
        };
        Ok(Self {
            id: plain_name(&row.id).map_err(at("endpoint_id"))?,
            location: location(&row.base_url).map_err(at("base_url"))?,
            model: row.model.clone(),
            api_key,
            timeout: Duration::from_millis(row.timeout_ms.into()),
            max_inflight: row.max_inflight as usize,
            max_rps: row.max_rps,
            is_cloud: row.is_cloud,
            tls_ca: (!row.tls_ca.is_empty()).then(|| row.tls_ca.as_str().into()),
            is_active: row.active,
        })
    }
}

fn location(text: &str) -> Result<Location, String> {
    if let Some(folder) = text.strip_prefix("file:").filter(|it| it.starts_with('/')) {
        return Ok(Location::Folder(folder.into()));
    }
    let url = Url::parse(text).ok();
    let url = url
        .filter(|url| ["http", "https"].contains(&url.scheme()))
        .ok_or("must be http://…, https://… or file:/folder")?;
    let has_login = !url.username().is_empty() || url.password().is_some();
    if has_login || url.query().is_some() || url.fragment().is_some() {
        return Err("must have no login, query or fragment; a key belongs in api_key_ref".into());
    }
    Ok(Location::Url(url.as_str().trim_end_matches('/').into()))
}
