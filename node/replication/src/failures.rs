//! Leaves a server alone after a failed inspection, so that a silent server does not hold up every
//! round.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use quorumsql_config::ServerAddress;

use crate::error::ExecutorError;

/// Why each server gave no inspection, and the time until which the server is not asked again.
#[derive(Default)]
pub struct Failures(RefCell<BTreeMap<ServerAddress, (String, Instant)>>);

impl Failures {
    /// Allows the next attempt on the servers whose pause is over.
    pub fn forget_expired(&self) {
        (self.0.borrow_mut()).retain(|_, (_, until)| *until > Instant::now());
    }

    /// Allows the next attempt on every server.
    pub fn clear(&self) {
        self.0.borrow_mut().clear();
    }

    /// Repeats the server's failure, or else runs `inspection`. A new failure is kept for as long
    /// as it took, and at least for `pause`.
    pub async fn attempt<T>(
        &self,
        server: &ServerAddress,
        pause: Duration,
        inspection: impl Future<Output = Result<T, ExecutorError>>,
    ) -> Result<T, String> {
        if let Some((error, _)) = self.0.borrow().get(server) {
            return Err(error.clone());
        }
        let began = Instant::now();
        let result = inspection.await.map_err(|error| error.to_string());
        if let Err(error) = &result {
            let until = Instant::now() + began.elapsed().max(pause);
            (self.0.borrow_mut()).insert(server.clone(), (error.clone(), until));
        }
        result
    }
}
