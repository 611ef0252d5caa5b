//! Ends a session's holds, so that an idle client shuts nobody out.
//!
//! | The session holds its connection for | It gives way when | Afterwards |
//! |---|---|---|
//! | user variables or dynamic SQL | another client waits, the connection must go, or after [`IDLE_HOLD`] | The variables follow the session. The connection is reset before another client gets it. |
//! | the connection's id | another client waits | The connection is closed, so that the id names no other client. |
//!
//! Variables that cannot follow exactly pin the session. So does dynamic SQL where the server does not
//! list the variables, because a later read of a missed one would silently give NULL. Such a
//! connection can become [`super::exempt`].

use quorumsql_servers::backend::mysql::call::BrokenBackend;
use quorumsql_servers::backend::mysql::variable_values::VariableValues;
use quorumsql_servers::backend::mysql::{Backend, Mysql, Product};
use quorumsql_servers::pins::Pin;
use quorumsql_servers::pins::held::{HOLDS, MissingPrivilege, VARIABLE_HOLDS};
use quorumsql_servers::pins::mysql::SelectCount;
use quorumsql_servers::pool::{PooledConnection, Residue};
use quorumsql_wire::sql::{SettingChanges, TextRisk};

use crate::frontend::drive::Next;
use crate::frontend::mysql::MysqlSession;
use crate::frontend::mysql::answer::check::CHECK_LIMIT;
use crate::frontend::mysql::answer::relay::RunningRequest;
use crate::frontend::mysql::state::SessionState;
use crate::session::parts::IDLE_HOLD;

impl SessionState {
    /// Whether holds are the only hard reason to keep the connection.
    #[inline]
    pub(crate) fn may_give_way(&self) -> bool {
        let pins = self.affinity.pins;
        pins.intersects(HOLDS) && !pins.without(HOLDS).is_hard() && !self.transaction.is_deferred()
    }

    async fn read_variables(
        &mut self,
        server: &mut Backend,
    ) -> Result<VariableValues, BrokenBackend> {
        // MariaDB forgets an error only at a statement that names a table.
        const CLEAR_ERROR: &str = "SELECT 1 FROM (SELECT 1) AS t LIMIT 1";
        self.warnings.save(server).await?;
        self.counts.save(&mut self.affinity.count, server).await?;
        self.affinity.count = SelectCount::Foreign;
        let held = self.affinity.held_state();
        let values = (server.read_variables(held.variables(), held.pinning_risk)).await?;
        if !matches!(values, VariableValues::Read(_)) {
            server.select_row(CLEAR_ERROR).await?;
        }
        Ok(values)
    }

    /// Turns the holds for variables into a pin.
    fn pin_variables(&mut self) {
        let affinity = &mut self.affinity;
        let has_dynamic_sql = affinity.held_state().pinning_risk.is_some();
        if affinity.pins.has(Pin::HeldVariable) {
            affinity.pins.add(Pin::UserVariable);
        } else if has_dynamic_sql {
            affinity.note_hidden_state(Pin::Routine);
        } else {
            affinity.note_hidden_state(Pin::StoredCode);
        }
    }
}

impl MysqlSession {
    /// Whether a session that [may give way](SessionState::may_give_way) must do so now.
    pub(crate) fn is_needed_elsewhere(&self, server: &PooledConnection<Mysql>) -> bool {
        let pins = self.state.affinity.pins;
        // Only this connection can answer for SQL_CALC_FOUND_ROWS. In session mode, nobody else gets it.
        if pins.has(Pin::FoundRows) || server.is_reserved() {
            return false;
        }
        let must_go = || server.closes_on_release() || self.holds().is_holding();
        server.is_wanted() || pins.intersects(VARIABLE_HOLDS) && must_go()
    }

    /// Whether to give way right after a request. A busy session never reaches its idle deadline.
    #[cold]
    pub(crate) fn gives_way_after(&self, running: &RunningRequest) -> bool {
        running.request.command.runs()
            && running.server.state.kills.is_empty()
            && self.is_needed_elsewhere(&running.server)
    }

    /// Takes the connection from an idle session that must give way now.
    pub(crate) fn take_idle_hold(&mut self) -> Option<PooledConnection<Mysql>> {
        let held = self.held.as_ref().filter(|_| self.state.may_give_way())?;
        let ticker = self.core.ctx.ticker();
        let pins = self.state.affinity.pins;
        let is_over = pins.intersects(VARIABLE_HOLDS)
            && !pins.has(Pin::FoundRows)
            && !held.is_reserved()
            && self.entry.idle_time_left(ticker, IDLE_HOLD).is_none();
        if is_over || self.is_needed_elsewhere(held) {
            return self.held.take();
        }
        if ticker.now() >= self.kept_until {
            self.state.affinity.pins.remove(Pin::FoundRows);
        }
        None
    }

    /// Ends the holds, and releases the connection unless the server's answer pins the session.
    pub(crate) async fn give_way(&mut self, mut server: PooledConnection<Mysql>) -> Next {
        let state = &mut self.state;
        if state.affinity.pins.intersects(VARIABLE_HOLDS) {
            let read = Box::pin(state.read_variables(&mut server));
            let Ok(Ok(values)) = self.core.ctx.ticker().guard(CHECK_LIMIT, read).await else {
                return self.lose_held();
            };
            match values {
                VariableValues::Read(user_variables) => {
                    let changes = SettingChanges {
                        user_variables,
                        ..SettingChanges::default()
                    };
                    state.follow_settings(&mut server, &changes);
                    // A late verdict may yet show that the strings were run.
                    let held = state.affinity.held.take().unwrap_or_default();
                    if self.core.hold.is_active() && held.text_risk != TextRisk::None {
                        state.affinity.held_state().text_risk = held.text_risk;
                    }
                    server.state.residue = Residue::of(&self.core.owner);
                }
                VariableValues::Bound => state.pin_variables(),
                VariableValues::Unlisted => {
                    state.pin_variables();
                    // MariaDB needs no privilege, only its plugin `user_variables`.
                    let is_denied = server.state.product == Product::Mysql;
                    state.affinity.held_state().missing_privilege =
                        is_denied.then_some(MissingPrivilege::Variables);
                }
            }
            state.affinity.pins = state.affinity.pins.without(VARIABLE_HOLDS);
        }
        // Nobody is served by the end of a hold while a pin keeps the connection.
        if server.is_wanted() && state.may_give_way() {
            debug_assert!(server.state.is_dedicated, "only the id is left");
            state.affinity.pins.remove(Pin::HeldId);
            // Closing the connection now would end the session if a late verdict finds suspects.
            if self.core.hold.is_active() {
                server.confine_to(&self.core.owner);
            }
        }
        state.affinity.pins.expire();
        self.note_found_pins(&server);
        self.keep_or_release(server)
    }
}
