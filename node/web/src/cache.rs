//! Shares one answer among all consoles, so that ten consoles cost little more than one.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::Mutex;

use crate::error::ApiError;

/// A value and the time at which the value was made.
type Kept<T> = Option<(Instant, Arc<T>)>;

/// The greatest age of a value that is served while a newer value is late.
const MAX_STAND_IN_AGE: Duration = Duration::from_secs(10);

pub(crate) struct Cache<T> {
    /// Held during a renewal, so that only one renewal runs.
    renewal: Arc<Mutex<()>>,
    kept: Arc<parking_lot::Mutex<Kept<T>>>,
}

impl<T> Default for Cache<T> {
    fn default() -> Self {
        Self {
            renewal: Arc::default(),
            kept: Arc::default(),
        }
    }
}

impl<T: Send + Sync + 'static> Cache<T> {
    /// The cached value if younger than `max_age`, or else the result of `make`. Only one `make`
    /// runs at a time: callers wait for each other, and `make` finishes even if its caller leaves.
    pub(crate) async fn get(
        &self,
        max_age: Duration,
        make: impl Future<Output = Result<T, ApiError>> + Send + 'static,
    ) -> Result<Arc<T>, ApiError> {
        let turn = self.renewal.clone().lock_owned().await;
        let kept = self.kept.clone();
        if let Some(value) = self.younger_than(max_age) {
            return Ok(value);
        }
        let renewal = quorumsql_tasks::spawn(async move {
            let value = Arc::new(make.await?);
            *kept.lock() = Some((Instant::now(), value.clone()));
            drop(turn);
            Ok(value)
        });
        renewal.await.map_err(ApiError::internal)?
    }

    /// Like [`Self::get`], but returns the previous value after `patience`, unless that value is
    /// older than [`MAX_STAND_IN_AGE`].
    pub(crate) async fn get_within(
        &self,
        max_age: Duration,
        patience: Duration,
        make: impl Future<Output = Result<T, ApiError>> + Send + 'static,
    ) -> Result<Arc<T>, ApiError> {
        let mut fresh = std::pin::pin!(self.get(max_age, make));
        if let Ok(answer) = tokio::time::timeout(patience, &mut fresh).await {
            return answer;
        }
        match self.younger_than(MAX_STAND_IN_AGE) {
            Some(previous) => Ok(previous),
            None => fresh.await,
        }
    }

    fn younger_than(&self, age: Duration) -> Option<Arc<T>> {
        let kept = self.kept.lock();
        let (_, value) = kept.as_ref().filter(|(at, _)| at.elapsed() < age)?;
        Some(value.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn callers_share_one_value_until_it_is_too_old() {
        let cache = Cache::default();
        let long = Duration::from_secs(3600);
        let calls = (1..=10).map(|number| cache.get(long, async move { Ok(number) }));
        let values = futures::future::try_join_all(calls).await.unwrap();
        assert!(values.iter().all(|value| **value == 1));
        let renewed = cache.get(Duration::ZERO, async { Ok(11) }).await;
        assert_eq!(*renewed.unwrap(), 11);
        let late = cache.get_within(Duration::ZERO, Duration::ZERO, std::future::pending());
        assert_eq!(*late.await.unwrap(), 11);
    }
}
