//! Requests to close idle connections to a database. They are passed on as they are, like KILL.

use std::time::Duration;

use futures::future::{BoxFuture, join_all};
use quorumsql_proto::peer as pb;

use super::Core;

/// For one request; the sender repeats it.
const DEADLINE: Duration = Duration::from_secs(1);

/// Carries out what other members ask for, by the name of the database.
pub type VacateHandler = Box<dyn Fn(String) -> BoxFuture<'static, ()> + Send + Sync>;

impl Core {
    /// Asks all other members. If one does not answer, the database server tells the client that connections are left.
    pub(crate) async fn vacate_elsewhere(&self, database: &str) {
        let members = self.status().members;
        let calls = members
            .iter()
            .filter(|member| member.node_id != self.identity.node_id)
            .map(|member| async move {
                self.peers
                    .internal(member.node_id, &member.raft_addr)?
                    .vacate(pb::VacateRequest {
                        database: database.into(),
                    })
                    .await
            });
        let _answers = tokio::time::timeout(DEADLINE, join_all(calls)).await;
    }
}
