//! Parses the rows of the module RAG. JSON columns stay text, because only the worker's code can
//! parse them.

use quorumsql_proto::ai;
use quorumsql_store::command::TableRows;

use super::rows::parse;

/// Parses the RAG tables among `tables`.
///
/// # Errors
/// The first value that has the wrong type.
pub fn rag(tables: &[TableRows]) -> Result<ai::Rag, String> {
    Ok(ai::Rag {
        sources: sources(tables)?,
        endpoints: endpoints(tables)?,
        vector_columns: vector_columns(tables)?,
        ..ai::Rag::default()
    })
}

fn sources(tables: &[TableRows]) -> Result<Vec<ai::RagSource>, String> {
    parse(tables, "rag_sources", |row| {
        Ok(Some(ai::RagSource {
            id: row.number::<u32>("source_id")?.into(),
            name: row.text("name")?,
            enabled: row.flag("enabled")?,
            target_id: row.text("target_id")?,
            table_name: row.text("table_name")?,
            pk_column: row.text("pk_column")?,
            where_sql: row.text("where_sql")?,
            doc_map_json: row.text("doc_map_json")?,
            chunking_json: row.text("chunking_json")?,
            embedding_json: row.text("embedding_json")?,
            watermark_json: row.text("watermark_json")?,
            sink_json: row.text("sink_json")?,
            fetch_columns: row.text("fetch_columns")?,
            refresh_sec: row.number("refresh_sec")?,
        }))
    })
}

fn endpoints(tables: &[TableRows]) -> Result<Vec<ai::Endpoint>, String> {
    parse(tables, "genai_endpoints", |row| {
        let mut endpoint = ai::Endpoint {
            id: row.text("endpoint_id")?,
            base_url: row.text("base_url")?,
            model: row.text("model")?,
            api_key_ref: row.text("api_key_ref")?,
            timeout_ms: row.number("timeout_ms")?,
            max_inflight: row.number("max_inflight")?,
            max_rps: row.number("max_rps")?,
            is_cloud: row.flag("is_cloud")?,
            tls_ca: row.text("tls_ca")?,
            active: row.flag("active")?,
            ..ai::Endpoint::default()
        };
        if row.has("max_tokens") {
            endpoint.max_tokens = row.number("max_tokens")?;
            endpoint.query_prefix = row.optional_text("query_prefix")?;
            endpoint.passage_prefix = row.optional_text("passage_prefix")?;
            endpoint.pooling = row.text("pooling")?;
            endpoint.api_key_header = row.text("api_key_header")?;
            endpoint.http_proxy = row.text("http_proxy")?;
        }
        Ok(Some(endpoint))
    })
}

fn vector_columns(tables: &[TableRows]) -> Result<Vec<ai::VectorColumn>, String> {
    parse(tables, "vector_columns", |row| {
        Ok(Some(ai::VectorColumn {
            schemaname: row.text("schemaname")?,
            tablename: row.text("tablename")?,
            pk_column: row.text("pk_column")?,
            vector_column: row.text("vector_column")?,
            source_id: row.number("source_id")?,
            dim: row.number("dim")?,
            metric: row.text("metric")?,
        }))
    })
}
