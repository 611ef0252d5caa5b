//! An HTTP request on its way from `http` to the protocol's handler and the tool.

use std::sync::Arc;

use parking_lot::Mutex;
use quorumsql_proto::ai;

use crate::admission::Permit;
use crate::config::Config;
use crate::server::Server;
use crate::token::Caller;

/// A request that has passed the checks.
pub(crate) struct Request {
    pub(crate) server: Arc<Server>,
    pub(crate) config: Arc<Config>,
    pub(crate) caller: Caller,
    /// The group of a compatible path.
    pub(crate) group: Option<&'static str>,
    /// What each of its audit records says.
    pub(crate) record: ai::Record,
    /// What `notifications/cancelled` names it by.
    pub(crate) cancellation_key: String,
    /// Held until the answer has been written, so that a client that does not read costs a bounded
    /// amount.
    pub(crate) permits: Mutex<Vec<Permit>>,
}
