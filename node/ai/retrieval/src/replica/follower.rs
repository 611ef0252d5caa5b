//! Keeps one source's store at the head of its feed.

use std::sync::Arc;
use std::time::Duration;

use quorumsql_proto::feed;
use tokio::sync::watch;
use tonic::Code;

use super::plan::{self, Step};
use super::{BACKOFF, Error, Listing, Replica, State, blocking};
use crate::batch::Batch;
use crate::copy;
use crate::store::{self, Store};

/// The pause between two checks of whether searches still use a store that is being closed.
const CLOSE_PAUSE: Duration = Duration::from_millis(10);

pub(super) struct Follower {
    replica: Arc<Replica>,
    source_id: i64,
    store: Option<Arc<Store>>,
    /// Whether the current failure has been logged.
    has_warned: bool,
}

impl Follower {
    /// Runs for as long as the source is active.
    pub(super) async fn run(
        replica: Arc<Replica>,
        source_id: i64,
        mut listings: watch::Receiver<Arc<Listing>>,
    ) {
        let mut configs = replica.config.clone();
        let mut states = replica.states.subscribe();
        let mut follower = Self {
            replica,
            source_id,
            store: None,
            has_warned: false,
        };
        let mut pause = BACKOFF.first;
        while configs
            .borrow_and_update()
            .active()
            .any(|it| it.id == source_id)
        {
            let batches = listings.borrow_and_update().of(source_id);
            if let Err(error) = follower.reach_head(batches).await {
                follower.report(&error);
                tokio::time::sleep(pause).await;
                pause = BACKOFF.after(pause);
                continue;
            }
            (pause, follower.has_warned) = (BACKOFF.first, false);
            tokio::select! {
                Ok(()) = listings.changed() => {}
                Ok(()) = configs.changed() => {}
                _ = states.wait_for(|all| all.get(&source_id).is_some_and(State::is_damaged)) => {}
            }
        }
        follower.close().await;
        follower
            .replica
            .states
            .send_modify(|all| drop(all.remove(&source_id)));
    }

    fn change_state(&self, change: impl FnOnce(&mut State)) {
        self.replica.change_state(self.source_id, change);
    }

    fn report(&mut self, error: &Error) {
        let reason = error.to_string();
        if !std::mem::replace(&mut self.has_warned, true) {
            tracing::warn!(
                source = self.source_id,
                reason,
                "this node's index is behind"
            );
        }
        self.change_state(|state| {
            if matches!(error, Error::Store(store::Error::Damaged(_))) {
                state.damage = Some(reason.clone());
            }
            state.failure = Some(reason);
        });
    }

    async fn reach_head(&mut self, mut batches: Vec<feed::Batch>) -> Result<(), Error> {
        if let Some(reason) = self.replica.state(self.source_id).damage {
            tracing::warn!(source = self.source_id, reason, "a store is made again");
            self.discard().await?;
        }
        if !matches!(self.step(&batches).await?, Step::Apply(_)) {
            batches = self.replace_store().await?;
        }
        let Step::Apply(first) = self.step(&batches).await? else {
            return Err(Error::Behind("the feed has moved on meanwhile".into()));
        };
        let store = self.open().await?;
        for entry in batches.drain(first..) {
            let mut feeds = self.replica.feeds.clone();
            let store = store.clone();
            let _turn = self.replica.applying.acquire().await;
            let file = feeds.read(entry.clone()).await?.into_inner().content;
            let index = entry.index;
            blocking(move || Ok(store.apply(&entry, &Batch::from_file(&file)?)?)).await?;
            self.change_state(|state| (state.index, state.failure) = (index, None));
        }
        // Searches get the store only now: a store that is still being filled would give partial
        // answers.
        let index = store.position().index;
        self.change_state(|state| {
            (state.store, state.index, state.failure) = (Some(store), index, None);
        });
        Ok(())
    }

    async fn step(&mut self, batches: &[feed::Batch]) -> Result<Step, Error> {
        Ok(plan::step(&self.open().await?.position(), batches))
    }

    /// Replaces a store that does not fit the feed. Returns the batches to continue with.
    async fn replace_store(&mut self) -> Result<Vec<feed::Batch>, Error> {
        let batches = self.replica.confirmed_batches(self.source_id).await?;
        let step = self.step(&batches).await?;
        if let Step::Apply(_) = step {
            return Ok(batches);
        }
        self.discard().await?;
        if let (Step::Copy, Some(first), Some(head)) = (step, batches.first(), batches.last())
            && !self.copy_store(first.index).await?
        {
            let source = self.source_id;
            tracing::warn!(source, "no member has a source's index: it is built anew");
            self.replica.feeds.clone().cut(head.clone()).await?;
        }
        self.replica.confirmed_batches(self.source_id).await
    }

    /// Fetches a peer's store. Returns false if every member has said that its store lacks
    /// `min_index`.
    async fn copy_store(&self, min_index: u64) -> Result<bool, Error> {
        let reason = "it is being copied from another node";
        self.change_state(|state| {
            state.failure.get_or_insert_with(|| reason.into());
        });
        let Replica {
            channel, folder, ..
        } = &*self.replica;
        let copy = folder.copy(self.source_id);
        let path = folder.store(self.source_id);
        match copy::fetch(channel, self.source_id, min_index, &copy).await {
            Ok(()) => blocking(move || Ok(std::fs::rename(copy, path).map(|()| true)?)).await,
            Err(status) if status.code() == Code::NotFound => Ok(false),
            Err(status) => Err(status.into()),
        }
    }

    /// The store, opened if necessary, under the present `genai-flat_max_bytes`.
    async fn open(&mut self) -> Result<Arc<Store>, Error> {
        let flat_max_bytes = self.replica.config.borrow().limits.flat_max_bytes;
        let path = self.replica.folder.store(self.source_id);
        let store = self.store.clone();
        let store = blocking(move || match store {
            Some(store) => Ok(store.set_flat_max_bytes(flat_max_bytes).map(|()| store)?),
            None => Ok(Arc::new(Store::open(&path, flat_max_bytes)?)),
        });
        Ok(self.store.insert(store.await?).clone())
    }

    async fn close(&mut self) {
        self.change_state(|state| state.store = None);
        let Some(store) = self.store.take() else {
            return;
        };
        while Arc::strong_count(&store) > 1 {
            tokio::time::sleep(CLOSE_PAUSE).await;
        }
        // Closing writes the journal into the file.
        drop(quorumsql_tasks::spawn_blocking(move || drop(store)).await);
    }

    async fn discard(&mut self) -> Result<(), Error> {
        self.close().await;
        let folder = self.replica.folder.clone();
        let source_id = self.source_id;
        blocking(move || Ok(folder.remove(source_id)?)).await?;
        self.change_state(|state| (state.index, state.damage) = (0, None));
        Ok(())
    }
}
