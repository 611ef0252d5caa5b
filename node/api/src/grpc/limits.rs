//! The largest request of each service. gRPC and REST both refuse a larger one before they decode it.

use quorumsql_proto::limits::MAX_DOCUMENT_BYTES;

/// The largest request. The limit is small because a request is read before its account is checked.
pub(super) const MAX_MESSAGE_BYTES: usize = 16 * 1024;
/// The largest search request: the largest `genai-rag_query_max_bytes`, plus filters.
pub(super) const MAX_QUERY_BYTES: usize = 64 * 1024 + MAX_MESSAGE_BYTES;
/// The largest request of the service Sql.
pub(super) const MAX_SQL_BYTES: usize = 4 << 20;
/// The largest request of a stats account: the account's limit on SQL, plus room for its encoding.
pub const MAX_STATS_BYTES: usize = 128 << 10;

/// The largest request that an admin account can send to `service`, such as `Sql`.
pub fn max_request_bytes(service: &str) -> usize {
    match service {
        "Config" => MAX_DOCUMENT_BYTES,
        "Sql" => MAX_SQL_BYTES,
        "Retrieval" => MAX_QUERY_BYTES,
        _ => MAX_MESSAGE_BYTES,
    }
}
