//! Starts the data plane's workers on the driver that `[node] io` asks for.

use anyhow::Context as _;
use quorumsql_config::RuntimeState;
use quorumsql_dataplane::{DataPlane, DataPlaneOptions, DriverKind, NoIoUring};
use quorumsql_host::config::{Io, NodeSection};

/// Starts the workers, and logs which driver was chosen and why.
pub(crate) fn start(
    node: &NodeSection,
    slot: u8,
    state: RuntimeState,
) -> anyhow::Result<DataPlane> {
    let start_on = |driver| {
        let options = DataPlaneOptions {
            threads: node.threads,
            slot,
            driver,
            pack_clients: node.pack_clients,
        };
        DataPlane::start(options, state.clone())
    };
    let named = || "[node] io names it".to_owned();
    let (driver, reason, started) = match node.io {
        Io::Epoll => (DriverKind::Epoll, named(), None),
        Io::IoUring => (DriverKind::IoUring, named(), None),
        // Start all workers before deciding: the limit on locked memory may allow one ring but not
        // all rings.
        Io::Auto => match DriverKind::try_io_uring()
            .and_then(|()| start_on(DriverKind::IoUring).map_err(NoIoUring::Refused))
        {
            Ok(started) => {
                let reason = "it is allowed here, and costs less CPU than epoll".to_owned();
                (DriverKind::IoUring, reason, Some(started))
            }
            Err(obstacle) => (DriverKind::Epoll, obstacle.to_string(), None),
        },
    };
    let dataplane = (started.map_or_else(|| start_on(driver), Ok))
        .with_context(|| format!("cannot start the workers on {driver} ({reason})"))?;
    tracing::info!(io = %driver, threads = node.threads, reason, "workers start");
    Ok(dataplane)
}
