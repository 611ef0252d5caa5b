//! The parts of the node that `ctl setup` and `ctl doctor` work with.

use std::path::PathBuf;
use std::sync::Arc;

use quorumsql_failover::operator::Operator;
use quorumsql_host::config::ListenSection;
use quorumsql_stats::Statistics;
use tokio::sync::Semaphore;

use crate::facts::own_accounts::OwnAccounts;
use crate::facts::surveyor::Surveyor;
use crate::facts::tables::Tables;

/// The most calls that a node works on at once.
const MAX_CALLS: usize = 4;

/// Checks servers and accounts from every member, and plans their configuration.
pub struct Checker {
    pub(crate) surveyor: Arc<Surveyor>,
    pub(crate) operator: Operator,
    pub(crate) calls: Semaphore,
    pub(crate) authority: Option<PathBuf>,
}

impl Checker {
    /// Creates the checker, and starts answering the surveys of other members. `authority` is the
    /// file of the cluster's CA for clients, unless the operator has given the node a certificate.
    pub fn start(
        operator: Operator,
        listen: ListenSection,
        authority: Option<PathBuf>,
        statistics: &Statistics,
    ) -> Arc<Self> {
        let surveyor = Arc::new(Surveyor {
            consensus: operator.consensus.clone(),
            runtime: operator.runtime.clone(),
            dataplane: operator.dataplane.clone(),
            listen,
        });
        let weak = Arc::downgrade(&surveyor);
        let _ = statistics.setup.set(Box::new(move |question| {
            let surveyor = weak.upgrade().ok_or("it is stopping")?;
            surveyor.answer(question).map_err(|error| error.to_string())
        }));
        Arc::new(Self {
            surveyor,
            operator,
            calls: Semaphore::new(MAX_CALLS),
            authority,
        })
    }

    pub(crate) fn accounts<'a>(&'a self, tables: Tables<'a>) -> OwnAccounts<'a> {
        OwnAccounts {
            tables,
            consensus: &self.surveyor.consensus,
        }
    }
}
