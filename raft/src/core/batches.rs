//! The handler by which members exchange the batch files of feeds.

use futures::future::BoxFuture;
use quorumsql_proto::peer::{BatchAnswer, BatchCall};

/// Stores and serves batch files for the member with the given id. The handler runs on the
/// consensus thread, so disk I/O must move to another thread.
pub type BatchHandler = Box<
    dyn Fn(u64, BatchCall) -> BoxFuture<'static, Result<BatchAnswer, tonic::Status>> + Send + Sync,
>;
