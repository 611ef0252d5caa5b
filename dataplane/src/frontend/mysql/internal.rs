//! `PROXYSQL INTERNAL SESSION`: the session as JSON, with the keys that tools read. No passwords.

use std::collections::BTreeMap;

use serde_json::json;

use super::MysqlSession;

impl MysqlSession {
    /// The session as JSON.
    pub(super) fn internal_session(&self) -> String {
        let (state, user, client) = (
            &self.state,
            &self.identity.user,
            &self.state.origin.client_addr,
        );
        let affinity = &state.affinity;
        let variables = state
            .settings
            .variables
            .iter()
            .map(|(name, literal)| (name, literal.trim_matches('\'')));
        let backends = self.held.iter().map(|held| {
            json!({
                "hostgroup_id": held.hostgroup().0,
                "conn": {
                    "MultiplexDisabled": affinity.beyond_transaction(),
                    "auto_increment_delay_token": affinity.insert_id,
                    "pins": affinity.reasons(),
                    "status": {
                        "found_rows": affinity.found_rows,
                        "get_lock": affinity.locks,
                        "has_warnings": affinity.warnings,
                        "lock_tables": affinity.tables,
                        "no_multiplex": affinity.state || affinity.by_rule || affinity.hidden.is_some(),
                    },
                },
            })
        });
        json!({
            "address": **client,
            "thread": self.ctx.index,
            "thread_session_id": self.session.id(),
            "autocommit": state.settings.autocommit,
            "default_hostgroup": self.default_hostgroup(&self.ctx.config()).0,
            "locked_on_hostgroup": self.held.as_ref().filter(|_| affinity.state || affinity.by_rule).map_or(-1, |held| i64::from(held.hostgroup().0)),
            "last_insert_id": state.known_insert_id(),
            "active_transactions": u8::from(affinity.transaction),
            "default_schema": user.default_schema,
            "transaction_persistent": user.transaction_persistent,
            "client": {
                "userinfo": { "username": user.name, "schemaname": *state.origin.schema },
                "client_addr": { "address": **client, "port": self.link.peer_addr().port() },
            },
            "conn": variables.collect::<BTreeMap<_, _>>(),
            "backends": backends.collect::<Vec<_>>(),
        })
        .to_string()
    }
}
