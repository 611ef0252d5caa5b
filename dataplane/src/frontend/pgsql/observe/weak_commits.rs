//! Reports a session that lowers `synchronous_commit` to [`crate::weak_commits`].

use quorumsql_observe::statement::KnownStatement;
use quorumsql_wire::sql::SessionChange;

use crate::frontend::pgsql::connection::Connection;
use crate::frontend::pgsql::login::identity::PgsqlIdentity;
use crate::frontend::pgsql::session::PgsqlCore;
use crate::weak_commits::{SYNCHRONOUS_COMMIT, Source, is_weak, lowers};

/// Records a statement whose `changes` lower the parameter.
pub(crate) fn note_weak_changes(
    conn: &Connection,
    core: &PgsqlCore,
    text: &KnownStatement,
    changes: &[SessionChange],
) {
    let mut changes = changes.iter();
    if let Some(source) = changes.find_map(|change| lowers(change, &text.digest_text)) {
        note_weak(conn, core, source);
    }
}

/// Records a write under a low value. A client's pool may have set the value days ago.
pub(crate) fn note_weak_write(conn: &Connection, core: &PgsqlCore, identity: &PgsqlIdentity) {
    let level = conn.state.settings.get(SYNCHRONOUS_COMMIT);
    if !level.is_some_and(is_weak) {
        return;
    }
    let source = if identity.start.get(SYNCHRONOUS_COMMIT) == level {
        Source::Startup
    } else {
        Source::Statement
    };
    note_weak(conn, core, source);
}

fn note_weak(conn: &Connection, core: &PgsqlCore, source: Source) {
    let committers = &core.ctx.shared().weak_committers;
    committers.note(&core.origin.user, conn.hostgroup(), source);
}
