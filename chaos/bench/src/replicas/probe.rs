//! Counts stale reads: one session raises a number, and then that session and another read the number.

use std::time::{Duration, Instant};

use anyhow::Context as _;
use quorumsql_harness::client::Client;
use tokio::time::timeout;

use crate::generator::{PATIENCE, now};
use crate::load;
use crate::rig::{Protocol, Way};

/// The connections of a probe.
pub(super) const SESSIONS: usize = 2;

/// The statements of one probe.
pub(super) const STATEMENTS: u32 = 3;

/// The acknowledged writes, and the reads after them that returned an older value.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Staleness {
    pub(super) writes: u32,
    pub(super) in_same_session: u32,
    pub(super) in_other_session: u32,
}

pub(super) fn prepare(protocol: Protocol, direct: &Way) -> anyhow::Result<()> {
    let script =
        "CREATE TABLE probe (id int PRIMARY KEY, n bigint); INSERT INTO probe VALUES (1, 0)";
    load::run_script(protocol, direct, script)
}

pub(super) struct Probe {
    writer: Client,
    other: Client,
}

impl Probe {
    pub(super) async fn connect(protocol: Protocol, way: &Way) -> anyhow::Result<Self> {
        let address = (&*way.host, way.port);
        let account = ("demo", "demo");
        let connect = async || match protocol {
            Protocol::Mysql => Client::mysql(address, account, Some("sbtest")).await,
            Protocol::Pgsql => Client::pgsql(address, account, "demo").await,
        };
        Ok(Self {
            writer: connect().await?,
            other: connect().await?,
        })
    }

    /// Probes for at least `length`, and adds to `counts`.
    pub(super) async fn run(
        &mut self,
        length: Duration,
        counts: &mut Staleness,
    ) -> anyhow::Result<()> {
        let end = Instant::now() + length;
        while Instant::now() < end {
            let probed = timeout(PATIENCE, self.write_and_read(counts)).await;
            probed.context("the probe got no answer")??;
        }
        Ok(())
    }

    async fn write_and_read(&mut self, counts: &mut Staleness) -> anyhow::Result<()> {
        let value = now().as_micros().to_string();
        let write = format!("UPDATE probe SET n = {value} WHERE id = 1");
        self.writer.query(&write).await?;
        let read = "SELECT n FROM probe WHERE id = 1";
        let (same, other) = tokio::try_join!(self.writer.query(read), self.other.query(read))?;
        counts.writes += 1;
        counts.in_same_session += u32::from(same != [[&*value]]);
        counts.in_other_session += u32::from(other != [[&*value]]);
        Ok(())
    }
}
