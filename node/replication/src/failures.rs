//! Leaves a server alone after a failed inspection, so that a silent server does not hold up every
//! round.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use quorumsql_config::ServerAddress;

use crate::error::ExecutorError;

/// The shortest pause before a server that has failed is asked again.
const PAUSE: Duration = Duration::from_secs(1);
/// The shortest pause while clients wait.
const URGENT_PAUSE: Duration = Duration::from_millis(100);

/// Why each server gave no inspection, and the time until which the server is not asked again.
#[derive(Default)]
pub(crate) struct Failures(RefCell<BTreeMap<ServerAddress, (String, Instant)>>);

impl Failures {
    /// Allows the next attempt on the servers whose pause is over.
    pub(crate) fn forget_expired(&self) {
        (self.0.borrow_mut()).retain(|_, (_, until)| *until > Instant::now());
    }

    /// Allows the next attempt on every server.
    pub(crate) fn clear(&self) {
        self.0.borrow_mut().clear();
    }

    /// Repeats the server's failure, or else runs `inspection`. A new failure is kept for as long
    /// as it took, and at least for [`PAUSE`] or [`URGENT_PAUSE`].
    pub(crate) async fn attempt<T>(
        &self,
        server: &ServerAddress,
        is_urgent: bool,
        inspection: impl Future<Output = Result<T, ExecutorError>>,
    ) -> Result<T, String> {
        if let Some((error, _)) = self.0.borrow().get(server) {
            return Err(error.clone());
        }
        let began = Instant::now();
        let result = inspection.await.map_err(|error| error.to_string());
        if let Err(error) = &result {
            let pause = if is_urgent { URGENT_PAUSE } else { PAUSE };
            let until = Instant::now() + began.elapsed().max(pause);
            (self.0.borrow_mut()).insert(server.clone(), (error.clone(), until));
        }
        result
    }
}
