//! Lists the feeds for the followers, starts a follower for each active source, and removes the
//! stores and feeds of deleted sources.

use std::collections::HashMap;
use std::fs::File;
use std::sync::Arc;

use futures::future::OptionFuture;
use quorumsql_proto::feed::Position;
use tokio::sync::watch;
use tokio::task::{self, JoinSet};

use super::follower::Follower;
use super::{BACKOFF, Error, Listing, Replica, blocking, source_of};
use crate::config::RagConfig;

pub(super) struct Supervisor {
    replica: Arc<Replica>,
    lock: Option<File>,
    listings: watch::Sender<Arc<Listing>>,
    followers: JoinSet<()>,
    followed: HashMap<task::Id, i64>,
}

impl Supervisor {
    pub(super) async fn run(replica: Arc<Replica>) {
        let mut configs = replica.config.clone();
        let mut feeds = replica.feeds.clone();
        let mut supervisor = Self {
            replica,
            lock: None,
            listings: watch::Sender::default(),
            followers: JoinSet::new(),
            followed: HashMap::new(),
        };
        let mut pause = BACKOFF.first;
        loop {
            let config = configs.borrow_and_update().clone();
            let round = config.is_enabled.then(|| supervisor.round(&config));
            let outcome = OptionFuture::from(round).await;
            let next_round = async {
                match outcome {
                    None => std::future::pending().await,
                    Some(Ok(index)) if feeds.wait(Position { index }).await.is_ok() => {
                        pause = BACKOFF.first;
                    }
                    Some(_) => {
                        tokio::time::sleep(pause).await;
                        pause = BACKOFF.after(pause);
                    }
                }
            };
            tokio::select! {
                () = next_round => {}
                changed = configs.changed() => if changed.is_err() { return },
                Some(ended) = supervisor.followers.join_next_with_id() => {
                    let id = ended.as_ref().map_or_else(task::JoinError::id, |(id, ())| *id);
                    supervisor.followed.remove(&id);
                }
            }
        }
    }

    /// Returns the log index up to which the listing is complete.
    async fn round(&mut self, config: &RagConfig) -> Result<u64, Error> {
        let listing = self.list().await.inspect_err(|error| {
            for source in config.active().filter(|it| !self.is_followed(it.id)) {
                let failure = Some(error.to_string());
                self.replica
                    .change_state(source.id, |state| state.failure = failure);
            }
        })?;
        self.listings.send_if_modified(|old| {
            let is_new = old.batches != listing.batches;
            *old = listing.clone();
            is_new
        });
        for source in config.active() {
            if !self.is_followed(source.id) {
                self.replica
                    .change_state(source.id, |state| state.failure = None);
                let replica = self.replica.clone();
                let listings = self.listings.subscribe();
                let task = self
                    .followers
                    .spawn(Follower::run(replica, source.id, listings));
                self.followed.insert(task.id(), source.id);
            }
        }
        self.remove_leftovers(&listing).await.inspect_err(|error| {
            tracing::debug!(%error, "the index of a removed source stays for now");
        })?;
        Ok(listing.applied_index)
    }

    fn is_followed(&self, source_id: i64) -> bool {
        self.followed.values().any(|id| *id == source_id)
    }

    async fn list(&mut self) -> Result<Arc<Listing>, Error> {
        if self.lock.is_none() {
            let folder = self.replica.folder.clone();
            let lock = blocking(move || Ok(folder.lock()?)).await?;
            let is_taken = || Error::Behind("the previous worker still has the stores".into());
            self.lock = Some(lock.ok_or_else(is_taken)?);
        }
        self.replica.listing().await.map(Arc::new)
    }

    async fn remove_leftovers(&self, listing: &Listing) -> Result<(), Error> {
        // The configuration is read after the listing, so it has every source for which this worker
        // has appended a batch.
        let config = self.replica.config.borrow().clone();
        let is_removed = |id: &i64| config.is_enabled && config.source(*id).is_none();
        let folder = self.replica.folder.clone();
        let stored = blocking(move || Ok(folder.source_ids()?)).await?;
        for id in stored.into_iter().filter(is_removed) {
            if !self.is_followed(id) {
                let folder = self.replica.folder.clone();
                blocking(move || Ok(folder.remove(id)?)).await?;
            }
        }
        let feeds = listing.batches.chunk_by(|a, b| a.feed == b.feed);
        let heads: Vec<_> = feeds.filter_map(<[_]>::last).collect();
        for head in heads {
            if config.is_leader && source_of(&head.feed).is_some_and(|id| is_removed(&id)) {
                self.replica.feeds.clone().cut(head.clone()).await?;
            }
        }
        Ok(())
    }
}
