//! What many domains cost three nodes, at rest and when writers change: first thousands of scripted
//! servers, and then a few real managed domains.

mod managed;
mod nodes;
mod scripted;
mod servers;

use std::time::Duration;

use clap::Args;

/// The time at rest, in turns. With the default turn, it has two pings of each server.
const REST_TURNS: f64 = 16.0;
/// The most pairs that fail over alone. Each takes seconds to get its reader back.
const SINGLE_FAILOVERS: usize = 5;

/// Options of the part `fleet`.
#[derive(Args)]
pub(crate) struct FleetArgs {
    /// For the part fleet: the numbers of scripted servers, of which two form a pair [default: 100,1000,5000; with --short 100,500].
    #[arg(long, value_delimiter = ',', value_parser = clap::value_parser!(u16).range(4..))]
    fleet_servers: Vec<u16>,
    /// For the part fleet: the managed domains, each of two real PostgreSQL servers; 0 leaves them out [default: 10; with --short 3].
    #[arg(long)]
    managed_domains: Option<u16>,
}

/// Prints both tables. `seconds` is the length of a turn.
pub(crate) async fn run(
    args: &FleetArgs,
    is_short: bool,
    seconds: f64,
    failovers: usize,
) -> Vec<anyhow::Result<()>> {
    let sizes: &[u16] = match &args.fleet_servers[..] {
        [] if is_short => &[100, 500],
        [] => &[100, 1000, 5000],
        given => given,
    };
    let domains = (args.managed_domains).unwrap_or(if is_short { 3 } else { 10 });
    let rest = Duration::from_secs_f64(seconds * REST_TURNS);
    let mut outcomes = scripted::run(sizes, rest, failovers.min(SINGLE_FAILOVERS)).await;
    if domains > 0 {
        outcomes.push(managed::run(domains.into(), rest).await);
    }
    outcomes
}
