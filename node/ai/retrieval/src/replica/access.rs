//! The feed `rag/ID/access`, whose only batch says whether a source is hidden. The denial is the
//! batch's cursor, so a node knows it from the Raft log alone.

use quorumsql_proto::feed::{self, AppendRequest};
use tonic::Code;

use super::{Error, Listing, Replica, feed_name};

pub(super) const SUFFIX: &str = "/access";

/// The committed result of a source's access check.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct AccessRecord {
    /// The server's refusal; empty unless the source is hidden.
    pub denial: String,
    /// The log index of the record's batch; 0 for none.
    index: u64,
}

impl Listing {
    /// Whether the source's documents must not be shown.
    pub(crate) fn is_hidden(&self, source_id: i64) -> bool {
        self.access(source_id)
            .is_some_and(|batch| !batch.cursor.is_empty())
    }

    fn access(&self, source_id: i64) -> Option<&feed::Batch> {
        let name = feed_name(source_id) + SUFFIX;
        self.batches.iter().rfind(|batch| batch.feed == name)
    }
}

impl Replica {
    /// A source's record, and the last batch of its documents.
    pub(crate) async fn access(
        &self,
        source_id: i64,
    ) -> Result<(AccessRecord, Option<feed::Batch>), Error> {
        let listing = self.list(feed_name(source_id)).await?;
        let mut record = AccessRecord::default();
        if let Some(batch) = listing.access(source_id) {
            match self.feeds.clone().read(batch.clone()).await {
                Ok(_) => {
                    record = AccessRecord {
                        denial: String::from_utf8_lossy(&batch.cursor).into_owned(),
                        index: batch.index,
                    };
                }
                // After a restore the feed is cut, and the documents are gone as well.
                Err(status) if status.code() == Code::NotFound => {}
                Err(status) => return Err(status.into()),
            }
        }
        Ok((record, listing.head(source_id).cloned()))
    }

    /// Commits `denial`, unless another leader has replaced `former` since it was read.
    pub(crate) async fn set_denial(
        &self,
        source_id: i64,
        former: &AccessRecord,
        denial: &str,
    ) -> Result<(), Error> {
        let request = AppendRequest {
            feed: feed_name(source_id) + SUFFIX,
            after: Some(former.index),
            cursor: denial.into(),
            content: serde_json::json!(denial).to_string().into(),
            keep: 1,
        };
        self.feeds.clone().append(request).await?;
        Ok(())
    }
}
