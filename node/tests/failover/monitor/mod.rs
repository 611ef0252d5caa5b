//! The monitor alone, against hostile and real servers.

mod hostile;
mod live;

use std::sync::Arc;

use quorumsql_runtime::{Target, Targets};

fn targets(all: impl IntoIterator<Item = Target>) -> Arc<Targets> {
    let entry = |target: Target| (target.server.clone(), Arc::new(target));
    Arc::new(all.into_iter().map(entry).collect())
}
