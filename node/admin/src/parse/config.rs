//! `SHOW CONFIG …` and `ROLLBACK CONFIG`.

use quorumsql_store::revisions::Baseline;
use quorumsql_store::tables::Schema;

use super::{Command, CopyCommand, Cursor, layers, refused};

const SHOW_USAGE: &str = "expected SHOW CONFIG, SHOW CONFIG DIFF [FOR module] [AGAINST {RUNTIME | DISK | REVISION n}], \
    SHOW CONFIG HISTORY [FOR module] [LIMIT n], SHOW CONFIG REVISION n or SHOW CONFIG PROGRESS; SHOW CONFIG lists the modules";
const ROLLBACK_USAGE: &str = "expected ROLLBACK CONFIG TO n [FOR module] [IF REVISION n] [DRY RUN] [FORCE] [WAIT ALL [ms]] [COMMENT 'text']; \
    SHOW CONFIG HISTORY lists the revisions";

/// The variants of `SHOW CONFIG`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum ShowConfig {
    /// A summary with one line for each module.
    Modules,
    /// How MEMORY of `modules` (empty = all) differs from `baseline`.
    Diff {
        modules: Vec<&'static str>,
        baseline: Baseline,
    },
    /// The newest revisions.
    History {
        module: Option<&'static str>,
        limit: u32,
    },
    /// The changes of one revision. Revisions count from 1.
    Revision(u64),
    /// The changes that are under way.
    Progress,
}

/// Parses `SHOW CONFIG …`, with `cursor` at CONFIG.
pub(super) fn show(cursor: &mut Cursor<'_>) -> Command {
    cursor.next();
    subject(cursor)
        .filter(|_| cursor.at_end())
        .map_or_else(|| refused(SHOW_USAGE), Command::ShowConfig)
}

fn subject(cursor: &mut Cursor<'_>) -> Option<ShowConfig> {
    Some(if cursor.accept("DIFF") {
        ShowConfig::Diff {
            modules: modules(cursor)?,
            baseline: baseline(cursor)?,
        }
    } else if cursor.accept("HISTORY") {
        let module = modules(cursor)?.pop();
        ShowConfig::History {
            module,
            limit: if cursor.accept("LIMIT") {
                cursor.next()?.text.parse().ok()?
            } else {
                u32::MAX
            },
        }
    } else if cursor.accept("REVISION") {
        ShowConfig::Revision(revision(cursor)?)
    } else if cursor.accept("PROGRESS") {
        ShowConfig::Progress
    } else {
        ShowConfig::Modules
    })
}

/// Parses `ROLLBACK CONFIG …`, with `cursor` at ROLLBACK.
pub(super) fn rollback(cursor: &mut Cursor<'_>) -> Command {
    if (cursor.accept_all(&["ROLLBACK", "CONFIG", "TO", "REVISION"])
        || cursor.accept_all(&["ROLLBACK", "CONFIG", "TO"]))
        && let Some(revision) = revision(cursor)
        && let Some(modules) = modules(cursor)
        && let Ok(load) = layers::options(cursor, CopyCommand::load(modules))
    {
        return Command::RollbackConfig(revision, load);
    }
    refused(ROLLBACK_USAGE)
}

/// `[FOR MYSQL USERS]` or `[FOR mysql_users]`: one module, or none.
fn modules(cursor: &mut Cursor<'_>) -> Option<Vec<&'static str>> {
    if !cursor.accept("FOR") {
        return Some(Vec::new());
    }
    // Longer names come first, so that FAILOVER VARIABLES is tried before FAILOVER.
    let mut known: Vec<_> = Schema::newest().modules.iter().collect();
    known.sort_by_key(|module| std::cmp::Reverse(module.name.len()));
    let found = known.iter().find(|module| {
        cursor.accept(&module.key())
            || cursor.accept_all(&module.name.split(' ').collect::<Vec<_>>())
    });
    found.map(|module| vec![module.name])
}

fn baseline(cursor: &mut Cursor<'_>) -> Option<Baseline> {
    if !cursor.accept("AGAINST") || cursor.accept("RUNTIME") {
        Some(Baseline::Runtime)
    } else if cursor.accept("REVISION") {
        revision(cursor).map(Baseline::Revision)
    } else {
        cursor.accept("DISK").then_some(Baseline::Disk)
    }
}

fn revision(cursor: &mut Cursor<'_>) -> Option<u64> {
    cursor
        .next()?
        .text
        .parse()
        .ok()
        .filter(|revision| *revision > 0)
}
