//! A command with a long text waits for the worker's [scanner](crate::worker::scanner). It then
//! begins like a command that has just arrived, under the newest configuration.

use quorumsql_config::Protocol;
use quorumsql_policy::pipeline::long::{LONG_TEXT, LongScan, ScanMode};
use quorumsql_servers::pool::snapshot::Snapshot;
use quorumsql_wire::mysql::command::byte;

use super::packet::CommandPacket;
use crate::frontend::mysql::MysqlCore;
use crate::frontend::mysql::client::ClientSide;
use crate::frontend::mysql::state::{SessionState, Texts};
use crate::worker::session::{Interruption, Signal};

#[cold]
pub(crate) fn scan_mode(texts: Texts<'_>, config: &Snapshot) -> ScanMode {
    ScanMode::new(Protocol::Mysql, &config.mysql, |sql, options| {
        texts.mode(sql, options)
    })
}

/// Whether `packet` has a long text, and no scan for the session's present modes.
#[inline]
pub(crate) fn lacks_scan(state: &SessionState, packet: &CommandPacket, config: &Snapshot) -> bool {
    let is_current = |scan: &LongScan| scan.has_mode(scan_mode(state.texts(), config));
    packet.raw().len() > LONG_TEXT
        && matches!(packet.payload()[0], byte::QUERY | byte::STMT_PREPARE)
        && !packet.scan.as_deref().is_some_and(is_current)
}

/// Gives `packet` its scan.
pub(crate) async fn await_scan(
    client: &mut ClientSide,
    core: &MysqlCore,
    texts: Texts<'_>,
    packet: &mut CommandPacket,
) -> Result<(), Interruption> {
    let ClientSide { link, entry, .. } = client;
    entry.forget_kill_query();
    entry.activity.replace((core.ctx.ticker().now(), None));
    let order = {
        let config = core.ctx.config();
        core.scan_order(&config, scan_mode(texts, &config), false)
    };
    let message = packet.long_message(order);
    packet.scan = Some(core.ctx.scanner.scan(message, entry, Some(link)).await?);
    packet.is_killed |= entry.has_signal(Signal::KillQuery);
    Ok(())
}
