//! The alerts for a failover user's password that others can read on a server.

use quorumsql_types::ServerAddress;

use super::situation::names;
use super::{Inspection, Situation, password_file};
use crate::decide::{Alert, AlertKind};

/// How a server shows the failover user's password, or is about to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Exposure {
    /// `primary_conninfo` has the password. A trial is due if a password file may work instead.
    InSetting(Option<FileTrial>),
    /// The standby uses the agent's password file, which lacks the present password.
    StaleFile,
    /// The server has logged the present password, as far as this leader knows.
    InLog,
}

/// What is known of the password file that a standby has yet to try.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FileTrial {
    /// The executor has read the password in the file, or `replication_options` names the file.
    Expected,
    /// The host may have a file that the executor cannot read, such as `~/.pgpass`.
    Guessed,
}

/// One alert for each kind of exposure, which names all its servers.
pub(super) fn alerts(situation: &Situation<'_>) -> Vec<Alert> {
    let servers_with = |is_affected: fn(&Inspection) -> bool| {
        let affected = situation.answers().filter(|(_, own)| is_affected(own));
        let servers: Vec<&ServerAddress> = affected.map(|(server, _)| server).collect();
        (!servers.is_empty()).then(|| names(servers))
    };
    let file = password_file::NAME;
    let standbys = servers_with(|own| is_in_setting(own) && !own.is_writable).map(|servers| {
        format!(
            "the failover user's password is in primary_conninfo and in the log of {servers}, and \
             members of pg_monitor can read it. To do: install the agent there, or put the line \
             *:*:*:USER:PASSWORD into {file} in the data directory, with the server's user as \
             owner and mode 0600, without which PostgreSQL ignores the file; then change the password"
        )
    });
    let primaries = servers_with(|own| is_in_setting(own) && own.is_writable).map(|servers| {
        format!(
            "the failover user's password is left in primary_conninfo of {servers}, and members of \
             pg_monitor can read it. To do: run ALTER SYSTEM RESET primary_conninfo there, and \
             reload; then change the password"
        )
    });
    let stale = servers_with(|own| own.exposure == Some(Exposure::StaleFile)).map(|servers| {
        format!(
            "the password file {file} of {servers} lacks the failover user's password, so the next \
             connection would put it into primary_conninfo. To do: repeat quorumsql rejoin-setup \
             there with --overwrite, or correct the file"
        )
    });
    let logged = servers_with(|own| own.exposure == Some(Exposure::InLog)).map(|servers| {
        let advice = if situation.is_pgsql() {
            ""
        } else {
            "turn general_log off, and "
        };
        format!(
            "the failover user's password has been readable on {servers}, and may be in the \
             server's log. To do: {advice}change the password, or end this reminder with FAILOVER \
             ACK {}",
            situation.domain.id.in_sql()
        )
    });
    let texts = [standbys, primaries, stale, logged].into_iter().flatten();
    let alert = |text| Alert {
        kind: AlertKind::PasswordExposed,
        server: None,
        text,
    };
    texts.map(alert).collect()
}

fn is_in_setting(own: &Inspection) -> bool {
    matches!(own.exposure, Some(Exposure::InSetting(_)))
}
