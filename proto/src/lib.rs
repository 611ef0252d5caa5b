//! The protobuf packages of quorumsql, generated at build time.
//!
//! - [`log`]: what a log entry is made of; stored, never sent to people.
//! - [`peer`]: what nodes say to each other on port 6035.
//! - [`admin`]: what operators and tools call on port 6034.
//! - [`ai`]: what a node and its child `ai-worker` say to each other.
#![forbid(unsafe_code)]

pub mod limits;
pub mod rows;
pub mod unavailable;

/// Package `quorumsql.log.v1`.
#[allow(
    missing_docs,
    unreachable_pub,
    clippy::all,
    clippy::unwrap_used,
    reason = "generated code; the .proto files carry the documentation"
)]
pub mod log {
    tonic::include_proto!("quorumsql.log.v1");
}

/// Package `quorumsql.peer.v1`.
#[allow(
    missing_docs,
    unreachable_pub,
    clippy::all,
    clippy::unwrap_used,
    reason = "generated code; the .proto files carry the documentation"
)]
pub mod peer {
    tonic::include_proto!("quorumsql.peer.v1");
}

/// Package `quorumsql.ai.v1`.
#[allow(
    missing_docs,
    unreachable_pub,
    clippy::all,
    clippy::unwrap_used,
    reason = "generated code; the .proto files carry the documentation"
)]
pub mod ai {
    tonic::include_proto!("quorumsql.ai.v1");
}

/// Package `quorumsql.binlog.v1`: binary logs that a node reads for its worker.
#[allow(
    missing_docs,
    unreachable_pub,
    clippy::all,
    clippy::unwrap_used,
    reason = "generated code; the .proto files carry the documentation"
)]
pub mod binlog {
    tonic::include_proto!("quorumsql.binlog.v1");
}

/// Package `quorumsql.admin.v1`.
#[allow(
    missing_docs,
    unreachable_pub,
    clippy::all,
    clippy::unwrap_used,
    reason = "generated code; the .proto files carry the documentation"
)]
pub mod admin {
    tonic::include_proto!("quorumsql.admin.v1");

    /// The encoded descriptor set of this package, for gRPC reflection.
    pub const DESCRIPTOR_SET: &[u8] =
        include_bytes!(concat!(env!("OUT_DIR"), "/admin_descriptor.bin"));
}

/// Package `quorumsql.feed.v1`: what the AI workers of all nodes share.
#[allow(
    missing_docs,
    unreachable_pub,
    clippy::all,
    clippy::unwrap_used,
    reason = "generated code; the .proto files carry the documentation"
)]
pub mod feed {
    tonic::include_proto!("quorumsql.feed.v1");
}
