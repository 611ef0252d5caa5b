//! Requests for the sessions and counters of another node. The content is opaque here; `node/stats` defines the format.

use futures::future::BoxFuture;
use quorumsql_proto::peer as pb;
use tonic::Status;

use super::Core;

/// Answers the questions of other members.
pub type StatsHandler =
    Box<dyn Fn(String) -> BoxFuture<'static, Result<String, Status>> + Send + Sync>;

impl Core {
    /// Asks the member `node_id`, which listens at `address`.
    pub(crate) async fn stats_of(
        &self,
        node_id: u64,
        address: &str,
        json: String,
    ) -> Result<String, Status> {
        Ok(self
            .peers
            .internal(node_id, address)?
            .stats(pb::StatsMessage { json })
            .await?
            .into_inner()
            .json)
    }
}
