//! Completes the rows of the module RAG with API keys and database logins.

use quorumsql_ai_retrieval::config::{Sink, Source, reader_name, sink_name};
use quorumsql_config::{Placement, RuntimeConfig};
use quorumsql_dataplane::private::Target;
use quorumsql_host::secrets::SecretReader;
use quorumsql_proto::ai;
use quorumsql_runtime::mcp::Mcp;

use super::targets::Resolved;

/// The retrieval configuration, with its references resolved on this node.
pub(super) struct ResolvedRag {
    /// The part that the worker gets.
    pub(super) public: ai::Rag,
    /// The logins of ingest, which only the data plane gets.
    pub(super) logins: Vec<Target>,
}

/// Resolves keys and logins. Blocks if keys or passwords are in files. The files are read each
/// time, so that they can be rotated.
pub(super) fn resolve(
    mcp: &Mcp,
    targets: &[Resolved],
    config: &RuntimeConfig,
    placement: &Placement,
    secrets: &SecretReader,
) -> ResolvedRag {
    let mut public = mcp.rag.clone();
    let mut logins = Vec::new();
    if !mcp.has_rag() {
        return ResolvedRag { public, logins };
    }
    for endpoint in &mut public.endpoints {
        match secrets.read_if_reference(&endpoint.api_key_ref) {
            Ok(key) => endpoint.api_key = key,
            Err(why) => endpoint.api_key_error = why.to_string(),
        }
        match secrets.read_if_reference(&endpoint.http_proxy) {
            Ok(url) => endpoint.proxy_url = url,
            Err(why) => endpoint.proxy_error = why.to_string(),
        }
    }
    let readers = targets.iter().filter_map(|one| one.login.as_ref().ok());
    logins.extend(readers.map(|login| Target {
        id: reader_name(&login.id),
        ..login.clone()
    }));
    for source in mcp.rag.sources.iter().filter(|source| source.enabled) {
        if let Ok(Some(sink)) = Sink::parse(&source.sink_json) {
            let name = sink_name(source.id);
            let account = &sink.auth_profile_id;
            let target = mcp.sink(name, sink.protocol(), sink.hostgroup_id, account);
            let resolved = Resolved::new(&target, config, placement, secrets);
            logins.extend(resolved.login.ok());
            public.sinks.push(resolved.public);
        }
    }
    ResolvedRag { public, logins }
}

/// The warnings for a LOAD RAG. A missing target is no error, because targets belong to another
/// module and may be loaded later.
pub(super) fn warnings(mcp: &Mcp) -> Vec<String> {
    let mut warnings = Vec::new();
    for source in mcp.rag.sources.iter().filter(|source| source.enabled) {
        let id = source.id;
        let target = &source.target_id;
        if mcp.targets.iter().all(|one| one.public.id != *target) {
            warnings.push(format!(
                "rag_sources ({id}): runtime_mcp_target_profiles has no target {target}"
            ));
        }
    }
    let columns = mcp.rag.vector_columns.iter();
    warnings.extend(columns.filter_map(|column| other_table(mcp, column)));
    if !mcp.has_rag() && !mcp.rag.sources.is_empty() {
        warnings.push("no source is indexed while genai-rag_enabled is false".into());
    }
    warnings
}

/// Warns of a vector column whose source indexes another table. That is no error, because either
/// may be a view of the other.
fn other_table(mcp: &Mcp, column: &ai::VectorColumn) -> Option<String> {
    let row = mcp
        .rag
        .sources
        .iter()
        .find(|row| row.id == column.source_id)?;
    let source = Source::parse_stored(row, &mcp.rag.endpoints).ok()?;
    let mut targets = mcp.targets.iter().map(|target| &target.public);
    let target = targets.find(|target| target.id == source.target_id);
    let is_pgsql = target.is_some_and(|target| target.protocol() == ai::Protocol::Pgsql);
    let default_schema = target.map(|target| target.default_schema.as_str());
    let schema = source
        .schema
        .as_deref()
        .or(default_schema.filter(|name| !name.is_empty()));
    // With `lower_case_table_names`, names that differ in case are the same table.
    let is_same = source.table.eq_ignore_ascii_case(&column.tablename)
        && schema.is_none_or(|schema| schema.eq_ignore_ascii_case(&column.schemaname));
    let indexed = match schema {
        _ if is_pgsql => format!("{} on PostgreSQL", row.table_name),
        _ if is_same => return None,
        Some(schema) => format!("{schema}.{}", source.table),
        None => source.table.clone(),
    };
    let table = format!("{}.{}", column.schemaname, column.tablename);
    Some(format!(
        "vector_columns ({table}.{}): source {} ({}) indexes another table, {indexed}. DISTANCE() \
         ranks the rows of {table} by that table's rows with the same {}; correct source_id, \
         unless one is a view of the other",
        column.vector_column, source.id, source.name, column.pk_column
    ))
}
