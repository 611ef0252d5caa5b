//! A fencing token of the failover locks has one holder, on all nodes and for all time.

use anyhow::ensure;

use crate::run::history::History;

pub(super) fn check(history: &History) -> anyhow::Result<usize> {
    for ((token, holder), (next_token, other)) in
        history.locks.iter().zip(history.locks.iter().skip(1))
    {
        ensure!(
            token != next_token,
            "the nodes with ids {holder} and {other} both held token {token}"
        );
    }
    Ok(history.locks.len())
}
