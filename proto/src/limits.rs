//! Limits of the gRPC API on which its server and its clients agree.

use std::time::Duration;

/// Largest request of the service Config, which checks the account first, and largest answer that `ctl` takes.
pub const MAX_DOCUMENT_BYTES: usize = 64 << 20;
/// Longest call: the largest document on a busy cluster.
pub const CALL_TIME: Duration = Duration::from_secs(300);
