//! An answer that all consoles share, so that ten of them cost little more than one.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::Mutex;

use crate::error::ApiError;

/// A value and the time at which it was made.
type Kept<T> = Option<(Instant, Arc<T>)>;

pub(crate) struct Cache<T>(Arc<Mutex<Kept<T>>>);

impl<T> Default for Cache<T> {
    fn default() -> Self {
        Self(Arc::default())
    }
}

impl<T: Send + Sync + 'static> Cache<T> {
    /// The kept value if it is younger than `max_age`, or else that of `make`. Callers wait for each
    /// other, and `make` runs to its end even if its caller leaves: so only one runs at a time.
    pub(crate) async fn get(
        &self,
        max_age: Duration,
        make: impl Future<Output = Result<T, ApiError>> + Send + 'static,
    ) -> Result<Arc<T>, ApiError> {
        let mut kept = self.0.clone().lock_owned().await;
        if let Some((_, value)) = kept.as_ref().filter(|(at, _)| at.elapsed() < max_age) {
            return Ok(value.clone());
        }
        let renewal = tokio::spawn(async move {
            let value = Arc::new(make.await?);
            *kept = Some((Instant::now(), value.clone()));
            Ok(value)
        });
        renewal.await.map_err(ApiError::internal)?
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn callers_share_one_value_until_it_is_too_old() {
        let (cache, long) = (Cache::default(), Duration::from_secs(3600));
        let calls = (1..=10).map(|number| cache.get(long, async move { Ok(number) }));
        let values = futures::future::try_join_all(calls).await.unwrap();
        assert!(values.iter().all(|value| **value == 1));
        let renewed = cache.get(Duration::ZERO, async { Ok(11) }).await;
        assert_eq!(*renewed.unwrap(), 11);
    }
}
