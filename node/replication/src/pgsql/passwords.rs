//! Chooses where a standby takes the failover user's password from.
//!
//! The password goes into `primary_conninfo` only if no password file works. The executor can read
//! the agent's file, but of any other file only a login tells, and only for one primary: Patroni's
//! file, for example, has a line for the present primary alone. Even the agent's file counts only
//! after a login, because SQL does not show a mode for which libpq ignores the file. A new
//! mode or owner does show as a change of the file, which then needs another login.

use std::time::{Duration, Instant};

use data_encoding::HEXLOWER;
use quorumsql_config::{ProbeAccount, ServerAddress};
use quorumsql_topology::promotion::{Exposure, FileTrial, Source, parse_conninfo, password_file};

use super::operations::CONNINFO;
use super::{Pgsql, connection_settings, settings};
use crate::connection::Row;
use crate::error::ExecutorError;
use crate::secrets::{DeferredTrial, PasswordSource, Trial};

/// The pause before a file that should work is tried again. Each trial interrupts replication.
const TRIAL_PAUSE: Duration = Duration::from_secs(300);

/// The sources with which a standby is attached.
pub(super) struct Choice {
    pub(super) first: PasswordSource,
    /// Each takes the place of the source before it if the login fails. Empty if `first` is proven.
    pub(super) fallbacks: Vec<PasswordSource>,
}

fn agents_file() -> PasswordSource {
    PasswordSource::File(password_file::NAME.into())
}

/// The value of a keyword, unless it is empty. Of a repeated keyword, libpq takes the last.
fn value(conninfo: &str, name: &str) -> Option<String> {
    let last = (parse_conninfo(conninfo)?.into_iter()).rfind(|option| option.name == name);
    Some(last?.value).filter(|value| !value.is_empty())
}

fn file_of(conninfo: &str) -> PasswordSource {
    value(conninfo, "passfile").map_or(PasswordSource::DefaultFile, PasswordSource::File)
}

/// Whether `conninfo` shows the present password of `account`.
pub(super) fn has_password(conninfo: &str, account: &ProbeAccount) -> bool {
    value(conninfo, "user").as_ref() == Some(&account.user)
        && value(conninfo, "password")
            .is_some_and(|password| account.password.text() == Some(&password))
}

/// The source that `conninfo` has for `account`; `None` for another user or an outdated password.
fn source_of(conninfo: &str, account: &ProbeAccount) -> Option<PasswordSource> {
    if has_password(conninfo, account) {
        return Some(PasswordSource::Setting);
    }
    let is_of_account = value(conninfo, "user").as_ref() == Some(&account.user);
    (is_of_account && value(conninfo, "password").is_none()).then(|| file_of(conninfo))
}

/// The files that a takeover tries for a standby with `conninfo`. A file in use comes first.
fn files_to_try(conninfo: &str, has_agents_file: bool) -> Vec<PasswordSource> {
    let own = file_of(conninfo);
    // `pg_basebackup -R` writes out the name of the default file.
    let names_default = matches!(&own, PasswordSource::File(path) if path.ends_with("/.pgpass"));
    let in_use = value(conninfo, "password").is_none().then(|| own.clone());
    let mut files = Vec::new();
    for file in [
        in_use,
        has_agents_file.then(agents_file),
        Some(own),
        (!names_default).then_some(PasswordSource::DefaultFile),
    ] {
        files.extend(file.filter(|file| !files.contains(file)));
    }
    files.retain(|file| has_agents_file || *file != agents_file());
    files
}

/// `known` is the source that the standby has had, and `is_proven` concerns its next primary.
fn choose(known: Option<PasswordSource>, is_proven: bool, has_agents_file: bool) -> Choice {
    let certain = |first| Choice {
        first,
        fallbacks: Vec::new(),
    };
    let on_trial = |first: PasswordSource| {
        let file = (has_agents_file && first != agents_file()).then(agents_file);
        let fallbacks = file.into_iter().chain([PasswordSource::Setting]).collect();
        Choice { first, fallbacks }
    };
    match known {
        // Upkeep replaces the password later, when no write waits for a trial.
        Some(PasswordSource::Setting) => certain(PasswordSource::Setting),
        Some(file) if file == agents_file() && !has_agents_file => {
            on_trial(PasswordSource::DefaultFile)
        }
        Some(file) if is_proven => certain(file),
        Some(file) => on_trial(file),
        None if has_agents_file => on_trial(agents_file()),
        None => on_trial(PasswordSource::DefaultFile),
    }
}

impl Pgsql {
    /// The file that `replication_options` names, which is the only source then.
    fn configured_file(&self) -> Option<PasswordSource> {
        value(&self.login.replication_options, "passfile").map(PasswordSource::File)
    }

    /// Whether the agent's file has the present password. SQL does not show the file's mode.
    async fn has_agents_file(&mut self) -> Result<bool, ExecutorError> {
        let sql = format!(
            "SELECT encode(pg_read_binary_file('{}', 0, {}, true), 'hex') AS content",
            password_file::NAME,
            password_file::MAX_BYTES
        );
        let row = self.connection.rows_if_allowed(&sql).await?.pop();
        let content = HEXLOWER.decode(row.unwrap_or_default().text("content").as_bytes());
        let account = &self.login.account;
        Ok(password_file::serves(
            &String::from_utf8_lossy(&content.unwrap_or_default()),
            &account.user,
            account.password.text().unwrap_or_default(),
        ))
    }

    /// Whether the standby uses the agent's file, and that file has changed since the last login with
    /// it. `change` is the inode's time, which `chmod` and `chown` advance. A change before the
    /// server's start does not count, because each rewind and rebuild writes the file anew.
    async fn has_agents_file_changed(&mut self) -> Result<bool, ExecutorError> {
        let login = {
            let known = self.secrets.of(&self.login.account);
            if known.source != Some(agents_file()) {
                return Ok(false);
            }
            known.file_login.unwrap_or(0)
        };
        let sql = format!(
            "SELECT 1 FROM pg_stat_file('{}', true) \
             WHERE change > greatest(to_timestamp({login}), pg_postmaster_start_time())",
            password_file::NAME
        );
        Ok(!self.connection.rows_if_allowed(&sql).await?.is_empty())
    }

    /// The `primary_conninfo` with which a standby that has had `before` follows `primary`.
    pub(super) fn conninfo_for(
        &self,
        primary: &ServerAddress,
        before: &str,
        password: &PasswordSource,
    ) -> Result<String, ExecutorError> {
        let login = &self.login;
        let options = connection_settings::with_kept(&login.replication_options, before)?;
        let own = &login.server.address;
        settings::conninfo(own, primary, &login.account, &options, password)
    }

    /// The source for a standby that streams from itself, where a slow archive rules out a trial.
    pub(super) async fn certain_source(&mut self) -> Result<PasswordSource, ExecutorError> {
        Ok(if self.has_agents_file().await? {
            agents_file()
        } else {
            PasswordSource::Setting
        })
    }

    /// The sources for a standby that is attached to `primary`.
    pub(super) async fn choose_source(
        &mut self,
        primary: &ServerAddress,
    ) -> Result<Choice, ExecutorError> {
        if let Some(first) = self.configured_file() {
            let fallbacks = Vec::new();
            return Ok(Choice { first, fallbacks });
        }
        let has_agents_file = self.has_agents_file().await?;
        let has_changed = self.has_agents_file_changed().await?;
        let known = self.secrets.of(&self.login.account);
        if let (Some(DeferredTrial::Running), Some(file)) = (known.deferred_trial, &known.source) {
            return Ok(Choice {
                first: file.clone(),
                fallbacks: vec![PasswordSource::Setting],
            });
        }
        // Once the agent's file has worked, it works with every primary.
        let is_proven = if known.source == Some(agents_file()) {
            !has_changed
        } else {
            known.proven_for.as_ref() == Some(primary)
        };
        Ok(choose(known.source.clone(), is_proven, has_agents_file))
    }

    /// Notes that an attachment has given up the source `failed`. If that is the agent's file, the
    /// next trial can wait, so that it does not interrupt the first writes after a promotion.
    pub(super) fn note_failed_source(&self, failed: &PasswordSource) {
        if *failed == agents_file() {
            self.secrets.of(&self.login.account).last_trial = Some(Trial {
                at: Instant::now(),
                was_expected: true,
            });
        }
    }

    /// Notes that a takeover begins, and returns the sources in the order of their trials.
    pub(super) async fn begin_trials(
        &mut self,
        primary: &ServerAddress,
    ) -> Result<Vec<PasswordSource>, ExecutorError> {
        let conninfo = self.setting(CONNINFO).await?;
        let has_agents_file = self.has_agents_file().await?;
        let configured = self.configured_file();
        let mut known = self.secrets.of(&self.login.account);
        known.last_trial = Some(Trial {
            at: Instant::now(),
            was_expected: has_agents_file || configured.is_some(),
        });
        if let Some(file) = configured {
            return Ok(vec![file]);
        }
        let mut sources = files_to_try(&conninfo, has_agents_file);
        // If a file is known to be right, a failure has another cause, which the password cannot cure.
        let has_working_file = known.proven_for.as_ref() == Some(primary)
            && known.source != Some(PasswordSource::Setting);
        if !has_agents_file && !has_working_file {
            sources.push(PasswordSource::Setting);
        }
        Ok(sources)
    }

    /// Remembers the password's source in an inspected `state`, and judges that source.
    pub(super) async fn exposure(
        &mut self,
        state: &Row,
        link: Option<&Source>,
    ) -> Result<Option<Exposure>, ExecutorError> {
        let conninfo = state.text("conninfo");
        let source = source_of(conninfo, &self.login.account);
        let is_in_setting = source == Some(PasswordSource::Setting);
        let uses_agents_file = link.is_some() && source == Some(agents_file());
        let has_agents_file = (is_in_setting || uses_agents_file) && self.has_agents_file().await?;

        let mut known = self.secrets.of(&self.login.account);
        known.was_exposed |= is_in_setting;
        // A revoked standby gets its source back when it is attached.
        if !conninfo.is_empty() && !self.is_own(conninfo) {
            if known.source != source {
                known.source = source;
                known.proven_for = None;
            }
            let link = link.filter(|link| link.is_receiving);
            let login = link.map(|_| Login::of(state.text("receiver_conninfo")));
            if uses_agents_file && matches!(login, Some(Login::WithFile)) {
                known.file_login = state.number("receiver_start").ok().or(known.file_login);
            }
            known.deferred_trial = follow_trial(known.deferred_trial, known.source.as_ref(), login);
            if let Some(link) = link
                && known.source.is_some()
                && known.deferred_trial != Some(DeferredTrial::Running)
            {
                known.proven_for = Some(link.address.clone());
            }
        }
        Ok(if is_in_setting {
            let is_expected = has_agents_file || self.configured_file().is_some();
            // A failure costs a delayed standby its connection for as long as the delay, so only an
            // operator repeats that trial.
            let may_try = known.deferred_trial != Some(DeferredTrial::Failed);
            Some(Exposure::InSetting(
                due_trial(known.last_trial, is_expected).filter(|_| may_try),
            ))
        } else if uses_agents_file && !has_agents_file {
            Some(Exposure::StaleFile)
        } else {
            known.was_exposed.then_some(Exposure::InLog)
        })
    }
}

/// How a WAL receiver that streams has logged in.
#[derive(Clone, Copy, Debug)]
enum Login {
    WithPassword,
    WithFile,
}

impl Login {
    /// `pg_stat_wal_receiver` shows a password as asterisks, and omits one that came from a file
    /// (`libpqrcv_get_conninfo`). The values are not quoted.
    fn of(receiver_conninfo: &str) -> Self {
        if (receiver_conninfo.split(' ')).any(|pair| pair.starts_with("password=*")) {
            Self::WithPassword
        } else {
            Self::WithFile
        }
    }
}

/// The state of a deferred `trial` after an inspection, which has found `source` in the setting. A
/// new leader learns of a running trial from the connection that is older than the setting.
fn follow_trial(
    trial: Option<DeferredTrial>,
    source: Option<&PasswordSource>,
    login: Option<Login>,
) -> Option<DeferredTrial> {
    match (source, login) {
        (None, _) => None,
        (Some(PasswordSource::Setting), _) => trial.map(|_| DeferredTrial::Failed),
        (Some(_), Some(Login::WithPassword)) => Some(DeferredTrial::Running),
        (Some(_), Some(Login::WithFile)) => None,
        (Some(_), None) => trial,
    }
}

/// A guess is tried once, and a file that `is_expected` to work again after a pause.
fn due_trial(last: Option<Trial>, is_expected: bool) -> Option<FileTrial> {
    if is_expected {
        let is_due = last.is_none_or(|last| !last.was_expected || last.at.elapsed() > TRIAL_PAUSE);
        is_due.then_some(FileTrial::Expected)
    } else {
        last.is_none().then_some(FileTrial::Guessed)
    }
}

#[cfg(test)]
mod tests {
    use super::PasswordSource::{DefaultFile, File, Setting};
    use super::*;

    #[test]
    fn a_file_in_use_is_tried_first_and_no_file_twice() {
        let own = || File("/own".into());
        let home = || File("/home/.pgpass".into());
        for (conninfo, has_agents_file, expected) in [
            (
                "passfile=/own",
                true,
                vec![own(), agents_file(), DefaultFile],
            ),
            ("user=e", true, vec![DefaultFile, agents_file()]),
            (
                "password=p passfile=/home/.pgpass",
                true,
                vec![agents_file(), home()],
            ),
            ("password=p", false, vec![DefaultFile]),
            ("passfile=quorumsql.pgpass", false, vec![DefaultFile]),
        ] {
            assert_eq!(
                files_to_try(conninfo, has_agents_file),
                expected,
                "{conninfo}"
            );
        }
    }

    #[test]
    fn an_attachment_falls_back_to_the_password_unless_a_file_has_worked() {
        let own = || File("/own".into());
        for (known, is_proven, has_agents_file, first, fallbacks) in [
            (Some(own()), true, false, own(), vec![]),
            (
                Some(own()),
                false,
                true,
                own(),
                vec![agents_file(), Setting],
            ),
            (Some(own()), false, false, own(), vec![Setting]),
            (Some(Setting), false, true, Setting, vec![]),
            (Some(agents_file()), true, false, DefaultFile, vec![Setting]),
            (Some(agents_file()), true, true, agents_file(), vec![]),
            (
                Some(agents_file()),
                false,
                true,
                agents_file(),
                vec![Setting],
            ),
            (None, false, true, agents_file(), vec![Setting]),
        ] {
            let choice = choose(known, is_proven, has_agents_file);
            assert_eq!((choice.first, choice.fallbacks), (first, fallbacks));
        }
    }

    #[test]
    fn a_deferred_trial_runs_until_a_new_connection_or_the_passwords_return() {
        use DeferredTrial::{Failed, Running};
        let old = Some(Login::of("user=e password=******** host=a"));
        let new = Some(Login::of("user=e passfile=quorumsql.pgpass host=a"));
        for (trial, source, login, expected) in [
            (None, agents_file(), old, Some(Running)),
            (Some(Running), agents_file(), None, Some(Running)),
            (Some(Running), agents_file(), new, None),
            (Some(Running), Setting, None, Some(Failed)),
            (Some(Failed), Setting, old, Some(Failed)),
            (None, Setting, old, None),
        ] {
            let found = follow_trial(trial, Some(&source), login);
            assert_eq!(found, expected, "{trial:?} {source:?} {login:?}");
        }
    }

    #[test]
    fn a_failed_trial_is_repeated_at_once_only_for_a_new_file() {
        let failed = |was_expected| {
            let at = Instant::now();
            Some(Trial { at, was_expected })
        };
        assert_eq!(due_trial(None, false), Some(FileTrial::Guessed));
        assert_eq!(due_trial(failed(false), false), None);
        assert_eq!(due_trial(failed(false), true), Some(FileTrial::Expected));
        assert_eq!(due_trial(failed(true), true), None);
    }
}
