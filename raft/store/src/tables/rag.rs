//! `rag_sources`, `genai_endpoints`, `vector_columns`: the tables of retrieval.

use super::description::{
    ACTIVE, ColumnDescription, PLAIN, TableDescription, column, required_text, text,
};

const COMMENT: ColumnDescription = column("comment", "VARCHAR", "DEFAULT ''");

pub(super) static RAG_SOURCES: TableDescription = TableDescription {
    name: "rag_sources",
    since: 5,
    columns: &[
        column("source_id", "INTEGER", "NOT NULL"),
        required_text("name"),
        column(
            "enabled",
            "INT",
            "CHECK (enabled IN (0,1)) NOT NULL DEFAULT 1",
        ),
        required_text("target_id"),
        required_text("table_name"),
        required_text("pk_column"),
        text("where_sql"),
        required_text("doc_map_json"),
        text("chunking_json"),
        text("embedding_json"),
        text("watermark_json"),
        text("sink_json"),
        text("fetch_columns"),
        column(
            "refresh_sec",
            "INT",
            "CHECK (refresh_sec BETWEEN 0 AND 31536000) NOT NULL DEFAULT 300",
        ),
        COMMENT,
    ],
    primary_key: &["source_id"],
    unique: &[&["name"]],
    autoincrement: true,
    ..PLAIN
};

pub(super) static GENAI_ENDPOINTS: TableDescription = TableDescription {
    name: "genai_endpoints",
    since: 5,
    columns: &[
        column("endpoint_id", "VARCHAR", "NOT NULL PRIMARY KEY"),
        column(
            "kind",
            "VARCHAR",
            "CHECK (kind IN ('embedding')) NOT NULL DEFAULT 'embedding'",
        ),
        required_text("base_url"),
        text("model"),
        column(
            "api_key_ref",
            "VARCHAR",
            "CHECK (api_key_ref = '' OR substr(api_key_ref,1,4) = 'env:' OR substr(api_key_ref,1,6) = 'file:/') NOT NULL DEFAULT ''",
        ),
        column(
            "timeout_ms",
            "INT",
            "CHECK (timeout_ms BETWEEN 100 AND 600000) NOT NULL DEFAULT 20000",
        ),
        column(
            "max_inflight",
            "INT",
            "CHECK (max_inflight BETWEEN 1 AND 64) NOT NULL DEFAULT 4",
        ),
        column(
            "max_rps",
            "INT",
            "CHECK (max_rps BETWEEN 1 AND 1000000) NOT NULL DEFAULT 10",
        ),
        column(
            "is_cloud",
            "INT",
            "CHECK (is_cloud IN (0,1)) NOT NULL DEFAULT 0",
        ),
        text("tls_ca"),
        ACTIVE,
        COMMENT,
        column(
            "max_tokens",
            "INT",
            "CHECK (max_tokens = 0 OR max_tokens BETWEEN 16 AND 1000000) NOT NULL DEFAULT 0",
        )
        .since(6),
        column("query_prefix", "VARCHAR", "DEFAULT NULL").since(6),
        column("passage_prefix", "VARCHAR", "DEFAULT NULL").since(6),
        column(
            "pooling",
            "VARCHAR",
            "CHECK (pooling IN ('','mean','cls')) NOT NULL DEFAULT ''",
        )
        .since(6),
        text("api_key_header").since(6),
        column(
            "http_proxy",
            "VARCHAR",
            "CHECK (instr(http_proxy,'@') = 0) NOT NULL DEFAULT ''",
        )
        .since(6),
    ],
    primary_key: &["endpoint_id"],
    // Valid values of these columns contain no key or password, but a refused statement may.
    secrets: &["api_key_ref", "http_proxy"],
    ..PLAIN
};

pub(super) static VECTOR_COLUMNS: TableDescription = TableDescription {
    name: "vector_columns",
    since: 5,
    columns: &[
        column(
            "protocol",
            "VARCHAR",
            "CHECK (protocol IN ('mysql')) NOT NULL DEFAULT 'mysql'",
        ),
        required_text("schemaname"),
        required_text("tablename"),
        required_text("pk_column"),
        required_text("vector_column"),
        column("source_id", "INT", "NOT NULL"),
        column("dim", "INT", "CHECK (dim BETWEEN 1 AND 16000) NOT NULL"),
        column(
            "metric",
            "VARCHAR",
            "CHECK (UPPER(metric) IN ('COSINE','DOT','EUCLIDEAN','EUCLIDEAN_SQUARED','MANHATTAN')) NOT NULL DEFAULT 'COSINE'",
        ),
        COMMENT,
    ],
    primary_key: &["protocol", "schemaname", "tablename", "vector_column"],
    ..PLAIN
};
