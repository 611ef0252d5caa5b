//! `rag_sources`, `genai_endpoints`, `vector_columns`: the tables of retrieval.

use super::description::{ColumnDescription, TableDescription, column};

const COMMENT: ColumnDescription = column("comment", "VARCHAR", "DEFAULT ''");

const fn text(name: &'static str) -> ColumnDescription {
    column(name, "VARCHAR", "NOT NULL DEFAULT ''")
}

const fn required(name: &'static str) -> ColumnDescription {
    column(name, "VARCHAR", "NOT NULL")
}

pub(super) static RAG_SOURCES: TableDescription = TableDescription {
    name: "rag_sources",
    since: 5,
    columns: &[
        column("source_id", "INTEGER", "NOT NULL"),
        required("name"),
        column(
            "enabled",
            "INT",
            "CHECK (enabled IN (0,1)) NOT NULL DEFAULT 1",
        ),
        required("target_id"),
        required("table_name"),
        required("pk_column"),
        text("where_sql"),
        required("doc_map_json"),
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
    secrets: &[],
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
        required("base_url"),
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
        column(
            "active",
            "INT",
            "CHECK (active IN (0,1)) NOT NULL DEFAULT 1",
        ),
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
    unique: &[],
    autoincrement: false,
    // Valid values of these columns contain no key or password, but a refused statement may.
    secrets: &["api_key_ref", "http_proxy"],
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
        required("schemaname"),
        required("tablename"),
        required("pk_column"),
        required("vector_column"),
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
    unique: &[],
    autoincrement: false,
    secrets: &[],
};
