//! A command with a long text waits for the worker's [scanner](crate::worker::scanner). It then
//! begins like a command that has just arrived, under the newest configuration.

use std::sync::Arc;

use quorumsql_config::Protocol;
use quorumsql_policy::pipeline::long::{LONG_TEXT, ScanMode, ScanOrder};
use quorumsql_servers::pool::snapshot::Snapshot;
use quorumsql_wire::mysql::command::byte;

use super::packet::CommandPacket;
use crate::frontend::drive::{Next, Session as _, SessionEvent};
use crate::frontend::mysql::MysqlSession;
use crate::frontend::mysql::state::SessionState;
use crate::worker::session::{Interruption, Signal};

impl SessionState {
    #[cold]
    pub(crate) fn scan_mode(&self, config: &Snapshot) -> ScanMode {
        ScanMode::new(Protocol::Mysql, &config.mysql, |sql, options| {
            self.texts().mode(sql, options)
        })
    }

    #[inline]
    pub(crate) fn lacks_scan(&self, packet: &CommandPacket, config: &Snapshot) -> bool {
        packet.raw().len() > LONG_TEXT
            && matches!(packet.payload()[0], byte::QUERY | byte::STMT_PREPARE)
            && !packet
                .scan
                .as_ref()
                .is_some_and(|scan| scan.has_mode(self.scan_mode(config)))
    }
}

impl MysqlSession {
    pub(crate) async fn await_scan(&mut self, mut packet: CommandPacket) -> Next {
        self.entry.forget_kill_query();
        let ctx = &self.core.ctx;
        self.entry.activity.replace((ctx.ticker().now(), None));
        let message = packet.long_message(ScanOrder {
            mode: self.state.scan_mode(&ctx.config()),
            rules: Arc::clone(&ctx.config().mysql.rules),
            origin: Arc::clone(&self.core.origin),
            needs_copy: false,
        });
        let scanned = ctx
            .scanner
            .scan(message, &self.entry, Some(&mut self.link))
            .await;
        match scanned {
            Ok(scan) => {
                packet.scan = Some(scan);
                packet.is_killed |= self.entry.has_signal(Signal::KillQuery);
                self.input.scanned = Some(Box::new(packet));
                Next::Wait
            }
            Err(Interruption::ClientGone) => self.on_event(SessionEvent::ClientClosed),
            Err(Interruption::Signal(signal)) => self.on_event(SessionEvent::Signal(signal)),
        }
    }
}
