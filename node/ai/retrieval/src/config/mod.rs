//! The configuration of retrieval: the tables of the module RAG, and the variables. LOAD and the
//! worker use the same parser, so the worker accepts whatever LOAD has accepted.

mod columns;
mod endpoint;
mod source;
#[cfg(test)]
pub(crate) mod tests;

use std::sync::Arc;
use std::time::Duration;

use quorumsql_ai_sql::skip::SkipReason;
use quorumsql_proto::ai;

pub use self::columns::{
    Chunking, DocMap, Embedding, IdPiece, Mode, Piece, Sink, SinkFormat, Unit, Watermark,
};
pub use self::endpoint::{Endpoint, Location, MAX_PREFIX_BYTES, Secret};
pub use self::source::{Source, VectorColumn};

/// The most rows of `rag_sources`. Each has a feed, a file and an index in memory.
pub(crate) const MAX_SOURCES: usize = 128;

/// The user name under which ingest reads a target. The data plane gives names that begin with
/// `rag/` the class `rag_ingest`, and no target's own name has a slash.
#[must_use]
pub fn reader_name(target_id: &str) -> String {
    format!("rag/{target_id}")
}

/// The user name under which ingest writes a source's sink.
#[must_use]
pub fn sink_name(source_id: i64) -> String {
    format!("rag/sink/{source_id}")
}

/// One version of the configuration of retrieval.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct RagConfig {
    /// `genai-rag_enabled`. While it is off, nothing is indexed or searched, and stores are kept.
    pub is_enabled: bool,
    /// Whether this node leads, and so whether its worker indexes.
    pub is_leader: bool,
    /// The cluster's id. A store that was made in another cluster, as before a restore, is void.
    pub cluster_id: String,
    /// The limits that variables set.
    pub limits: Limits,
    /// All sources in the order of their ids. Disabled sources are included, because they keep
    /// their stores.
    pub sources: Vec<Arc<Source>>,
    /// The active endpoints, by id.
    pub endpoints: Vec<Arc<Endpoint>>,
    /// The columns for which `DISTANCE()` is emulated.
    pub vector_columns: Vec<VectorColumn>,
    /// `genai-catalog_endpoint`.
    catalog_endpoint: String,
    targets: Vec<Arc<ai::Target>>,
    sinks: Vec<ai::Target>,
}

/// The variables `genai-rag_*`, and `genai-flat_max_bytes`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Limits {
    /// The most hits of a search.
    pub k_max: usize,
    /// The most candidates of one side of a hybrid search.
    pub candidates_max: usize,
    /// The longest query.
    pub query_max_bytes: usize,
    /// The largest result.
    pub response_max_bytes: usize,
    /// The longest time of a search.
    pub timeout: Duration,
    /// Beyond this size, a source's vectors are scanned in an 8-bit copy.
    pub flat_max_bytes: u64,
    /// How many batches a feed keeps. A node that lacks an older batch copies a peer's store.
    pub keep_batches: u32,
}

impl RagConfig {
    /// Parses what the node has sent. Rows that this build cannot read are left out.
    #[must_use]
    pub fn new(rag: &ai::Rag, targets: &[Arc<ai::Target>]) -> Self {
        let settings = rag.settings.clone().unwrap_or_default();
        let mut endpoints = readable(&rag.endpoints, Endpoint::parse);
        endpoints.retain(|endpoint| endpoint.is_active);
        let sources = readable(&rag.sources, |row| {
            Source::parse_stored(row, &rag.endpoints)
        });
        Self {
            is_enabled: settings.enabled,
            is_leader: rag.is_leader,
            cluster_id: rag.cluster_id.clone(),
            limits: Limits {
                k_max: settings.k_max as usize,
                candidates_max: settings.candidates_max as usize,
                query_max_bytes: settings.query_max_bytes as usize,
                response_max_bytes: settings.response_max_bytes as usize,
                timeout: Duration::from_millis(settings.timeout_ms.into()),
                flat_max_bytes: settings.flat_max_bytes,
                keep_batches: settings.keep_batches,
            },
            vector_columns: readable(&rag.vector_columns, |row| {
                VectorColumn::parse(row, &sources)
            }),
            sources: sources.into_iter().map(Arc::new).collect(),
            endpoints: endpoints.into_iter().map(Arc::new).collect(),
            catalog_endpoint: settings.catalog_endpoint,
            targets: targets.to_vec(),
            sinks: rag.sinks.clone(),
        }
    }

    /// The sources that are indexed and searched now.
    pub fn active(&self) -> impl Iterator<Item = &Arc<Source>> {
        let all = self.sources.iter();
        all.filter(|source| self.is_enabled && source.is_enabled)
    }

    /// The source with this id, enabled or not.
    #[must_use]
    pub fn source(&self, id: i64) -> Option<&Arc<Source>> {
        self.sources.iter().find(|source| source.id == id)
    }

    /// The source with this name, enabled or not.
    #[must_use]
    pub(crate) fn source_named(&self, name: &str) -> Option<&Arc<Source>> {
        self.sources.iter().find(|source| source.name == name)
    }

    /// The active endpoint with this id. Use `endpoint_for` before sending it rows.
    #[must_use]
    pub fn endpoint(&self, id: &str) -> Option<&Arc<Endpoint>> {
        self.endpoints.iter().find(|endpoint| endpoint.id == id)
    }

    /// The endpoint `id`, if texts of the target `target_id` may be sent to it.
    ///
    /// # Errors
    /// The reason, worded for the source's status.
    pub(crate) fn endpoint_for(&self, id: &str, target_id: &str) -> Result<&Arc<Endpoint>, String> {
        let endpoint = self.endpoint(id);
        let endpoint = endpoint.ok_or_else(|| format!("the endpoint {id} is not active"))?;
        if endpoint.is_cloud && !self.target(target_id)?.allow_cloud {
            return Err(format!(
                "the endpoint {id} has is_cloud = 1, and the target {target_id} lacks the \
                 attribute allow_cloud"
            ));
        }
        Ok(endpoint)
    }

    /// The endpoint that embeds the catalog of a target, if there is one.
    #[must_use]
    pub fn catalog_endpoint(&self, target_id: &str) -> Option<&Arc<Endpoint>> {
        match self.catalog_endpoint.as_str() {
            _ if !self.is_enabled => None,
            "" => None,
            "auto" => self.endpoints.iter().find(|endpoint| !endpoint.is_cloud),
            id => self.endpoint_for(id, target_id).ok(),
        }
    }

    /// The target with this id, as the tools use it.
    ///
    /// # Errors
    /// If there is no such target.
    pub fn target(&self, id: &str) -> Result<&Arc<ai::Target>, String> {
        let found = self.targets.iter().find(|target| target.id == id);
        found.ok_or_else(|| format!("runtime_mcp_target_profiles has no target {id}"))
    }

    /// The source's target with ingest's login, whose sessions have the workload class
    /// `rag_ingest`.
    ///
    /// # Errors
    /// Why the node cannot use the target.
    pub(crate) fn reader(&self, source: &Source) -> Result<ai::Target, ReaderError> {
        let target = self
            .target(&source.target_id)
            .map_err(ReaderError::Unusable)?;
        let kind = match SkipReason::parse(&target.skip_reason) {
            Some(SkipReason::NoServers | SkipReason::HasWriter) => ReaderError::Outage,
            _ => ReaderError::Unusable,
        };
        usable(target, &format!("the target {}", target.id)).map_err(kind)?;
        Ok(ai::Target {
            id: reader_name(&target.id),
            ..ai::Target::clone(target)
        })
    }

    /// The login for the source's sink. This login is not among the targets, so no tool can use it.
    ///
    /// # Errors
    /// Why the node cannot use the login.
    pub(crate) fn sink_login(&self, source: &Source) -> Result<ai::Target, String> {
        let name = sink_name(source.id);
        let login = self.sinks.iter().find(|login| login.id == name);
        let login = login.ok_or("the source has no sink")?;
        usable(login, "the sink").map(|()| login.clone())
    }
}

/// Why ingest cannot read a source's target.
#[derive(PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum ReaderError {
    /// An outage or a failover, which says nothing about the account's rights.
    #[error("{0}")]
    Outage(String),
    /// The target or its login is gone, or must not be used.
    #[error("{0}")]
    Unusable(String),
}

fn usable(target: &ai::Target, name: &str) -> Result<(), String> {
    match target.skip_reason.as_str() {
        "" => Ok(()),
        reason => Err(format!("{name} cannot be used: {reason}")),
    }
}

fn readable<R, T>(rows: &[R], parse: impl Fn(&R) -> Result<T, String>) -> Vec<T> {
    let warn = |why: &String| tracing::warn!("a row is left out: {why}");
    let parsed = rows.iter().map(|row| parse(row).inspect_err(warn));
    parsed.flatten().collect()
}

/// Checks the rows of a LOAD RAG.
///
/// # Errors
/// The table, row and column of the first mistake, and the reason.
pub fn check(rag: &ai::Rag) -> Result<(), String> {
    if rag.sources.len() > MAX_SOURCES {
        return Err(format!("rag_sources has more than {MAX_SOURCES} rows"));
    }
    for row in &rag.endpoints {
        Endpoint::parse(row)?;
    }
    let sources = rag.sources.iter();
    let sources = sources.map(|row| Source::parse(row, &rag.endpoints));
    let sources = sources.collect::<Result<Vec<_>, _>>()?;
    for row in &rag.vector_columns {
        VectorColumn::parse(row, &sources)?;
    }
    Ok(())
}

/// Checks the name of a table or column. Code that puts the name into a statement must quote it.
fn identifier(name: &str) -> Result<String, String> {
    if name.is_empty() || name.len() > 256 || name.contains(char::is_control) {
        return Err("needs a name of 1 to 256 bytes, without control characters".into());
    }
    Ok(name.to_owned())
}

/// `table` or `schema.table`.
fn table_name(text: &str) -> Result<(Option<String>, String), String> {
    match text.split_once('.') {
        Some((schema, table)) => Ok((Some(identifier(schema)?), identifier(table)?)),
        None => Ok((None, identifier(text)?)),
    }
}

/// Checks a name that becomes part of ids, labels and command lines.
fn plain_name(name: &str) -> Result<String, String> {
    let is_allowed =
        |character: char| character.is_ascii_alphanumeric() || "_.-".contains(character);
    if (1..=64).contains(&name.len()) && name.chars().all(is_allowed) {
        return Ok(name.to_owned());
    }
    Err("must have 1 to 64 letters, digits or the signs _ . -".into())
}
