//! Connects to the new primary, and reads its identity and timeline.

use anyhow::Context as _;
use quorumsql_config::{Protocol, ServerAddress};
use quorumsql_topology::pgsql_status;
use quorumsql_topology::promotion::{check_replication_options, parse_conninfo, password_file};

use super::data_directory::DataDirectory;
use super::files::Sizes;
use super::programs::Programs;
use super::wal::History;

/// Gives up on a source after 10 s without a login, or a minute without a packet.
const TIMEOUTS: &str =
    "connect_timeout=10 keepalives_idle=30 keepalives_interval=10 keepalives_count=3";

/// Lists the files that pg_rewind may copy. Also opens those that the server has not made itself.
const FILES: &str = "WITH RECURSIVE entry (path, size, isdir) AS (\
        SELECT '.', 0::bigint, true UNION ALL \
        SELECT path || '/' || name, file.size, file.isdir \
        FROM entry, pg_ls_dir(CASE WHEN isdir THEN path END, true, false) AS name, \
            pg_stat_file(path || '/' || name, true) AS file \
        WHERE name !~ '^(pgsql_tmp|pg_replslot$)') \
    SELECT size, substr(path, 3) FROM entry WHERE CASE WHEN isdir THEN false \
        WHEN size = 0 OR path ~ '^./(base|pg_tblspc)/' THEN true \
        ELSE pg_read_binary_file(path, 0, 1, true) IS NOT NULL END";

pub(super) struct Source<'a> {
    address: &'a ServerAddress,
    user: &'a str,
    options: &'a str,
}

/// A source that is not in recovery.
pub(super) struct Primary {
    pub(super) address: ServerAddress,
    pub(super) system_identifier: u64,
    pub(super) timeline: u32,
    pub(super) history: History,
}

pub(super) fn parse_address(text: &str) -> Result<ServerAddress, &'static str> {
    let parse = || {
        let (host, port) = text.rsplit_once(':')?;
        let host = host.trim_matches(['[', ']']);
        let port = port.parse().ok()?;
        // libpq would take a comma for a list of hosts.
        let is_valid = !host.is_empty() && !host.contains(',') && port != 0;
        is_valid.then(|| ServerAddress {
            host: host.into(),
            port,
        })
    };
    parse().ok_or("expected HOST:PORT")
}

/// Accepts the same options as `failover_domains.replication_options`, so that no option can name
/// another server.
pub(super) fn parse_options(text: &str) -> Result<String, String> {
    check_replication_options(Protocol::Pgsql, text).map(|()| text.to_owned())
}

impl<'a> Source<'a> {
    pub(super) fn new(address: &'a ServerAddress, user: &'a str, options: &'a str) -> Self {
        Self {
            address,
            user,
            options,
        }
    }

    /// The connection string for `psql` and `pg_rewind`. The executor ends the other sessions of
    /// its account, except sessions with this `application_name`.
    pub(super) fn conninfo(&self) -> String {
        let settings = self.settings();
        format!("{TIMEOUTS} {settings} dbname=postgres application_name=pg_rewind")
    }

    /// Makes the server a standby of this source. A password from the environment goes into the
    /// password file. Without one, the standby finds its password where this command has.
    pub(super) fn make_standby(&self, data: &DataDirectory) -> anyhow::Result<()> {
        let options = parse_conninfo(self.options).unwrap_or_default();
        let names_file = options.iter().any(|option| option.name == "passfile");
        let password = std::env::var("PGPASSWORD")
            .ok()
            .filter(|password| !password.is_empty() && !names_file);
        if let Some(password) = &password {
            data.provide_password(self.user, password)?;
        }
        data.end_rewind(&self.primary_conninfo(password.is_some()))
    }

    /// The standby's connection string. No primary waits for this `application_name`, so the
    /// standby confirms no commit before the executor has recorded it as a synchronous replica.
    fn primary_conninfo(&self, uses_password_file: bool) -> String {
        let mut conninfo = self.settings();
        if uses_password_file {
            conninfo += &format!(" passfile={}", password_file::NAME);
        }
        conninfo + " application_name=rejoined"
    }

    fn settings(&self) -> String {
        let host = quote(&self.address.host);
        let port = self.address.port;
        let user = quote(self.user);
        let options = parse_conninfo(self.options).unwrap_or_default();
        let options: String = (options.iter())
            .map(|option| format!("{}={} ", option.name, quote(&option.value)))
            .collect();
        format!("{options}host={host} port={port} user={user}")
    }

    pub(super) fn inspect(&self, programs: &Programs) -> anyhow::Result<Primary> {
        const STATE: &str = concat!(
            "SELECT ",
            pgsql_status!(system_identifier, wal_file),
            pgsql_status!(from)
        );
        let address = self.address;
        let query = |sql: &str| {
            (programs.query(&self.conninfo(), sql)).with_context(|| format!("cannot ask {address}"))
        };
        let row = (programs.query_row(&self.conninfo(), STATE))
            .with_context(|| format!("cannot ask {address}"))?;
        let identifier = (row.state().system_identifier())
            .with_context(|| format!("{address} gives no system identifier"))?;
        let timeline = row.state().timeline().with_context(|| {
            format!("{address} is in recovery. Name the primary that SHOW FAILOVER STATUS shows")
        })?;
        let read = |path| {
            query(&format!(
                "SELECT encode(pg_read_binary_file('{path}'), 'escape')"
            ))
        };
        let history = History::path(timeline).map(read).transpose()?;
        Ok(Primary {
            address: address.clone(),
            // The server prints the identifier as a signed number.
            system_identifier: identifier.parse::<i64>()?.cast_unsigned(),
            timeline,
            history: History::parse(timeline, &history.unwrap_or_default()),
        })
    }

    /// The source's files. Fails if the source cannot read one of them.
    pub(super) fn files(&self, programs: &Programs) -> anyhow::Result<Sizes> {
        let rows = programs.query(&self.conninfo(), &format!("SET jit = off; {FILES}")).with_context(|| {
            format!(
                "cannot list the files of {}. That server's owner must be able to read all in its \
                 data directory and tablespaces, even lost+found",
                self.address
            )
        })?;
        let rows = rows.lines().filter_map(|row| row.split_once('|'));
        Ok(rows
            .filter_map(|(size, path)| Some((path.into(), size.parse().ok()?)))
            .collect())
    }

    /// Makes an idle source write some WAL. A rewound server opens only once it has replayed up to
    /// the source's next record. The empty transaction waits for no standby.
    pub(super) fn write_record(&self, programs: &Programs) {
        let _any_later_write_helps_too =
            programs.query(&self.conninfo(), "SELECT pg_current_xact_id()");
    }

    /// Makes sure that the source's last checkpoint is on `timeline`, where pg_rewind reads it. A
    /// needless checkpoint could remove WAL that this server must replay. A missing grant fails
    /// either way, so that it does not show only in an urgent rejoin.
    pub(super) fn checkpoint(&self, programs: &Programs, timeline: u32) -> anyhow::Result<()> {
        const LAST: &str = "SELECT timeline_id FROM pg_control_checkpoint() \
            WHERE pg_has_role('pg_checkpoint', 'USAGE')";
        if programs
            .query(&self.conninfo(), LAST)
            .is_ok_and(|last| last.trim().parse() == Ok(timeline))
        {
            return Ok(());
        }
        let done = programs.query(&self.conninfo(), "CHECKPOINT");
        done.map(drop)
            .with_context(|| format!("CHECKPOINT has failed on {}", self.address))
    }
}

/// Quotes a value of a libpq connection string.
fn quote(value: &str) -> String {
    format!("'{}'", value.replace('\\', "\\\\").replace('\'', "\\'"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_quoted_and_the_standby_gets_a_password_file() {
        let address = parse_address("[::1]:5432").unwrap();
        assert_eq!(
            Source::new(&address, r"'\", "").primary_conninfo(true),
            r"host='::1' port=5432 user='\'\\' passfile=quorumsql.pgpass application_name=rejoined"
        );
        assert_eq!(
            Source::new(&address, "a b", "passfile=/p").primary_conninfo(false),
            "passfile='/p' host='::1' port=5432 user='a b' application_name=rejoined"
        );
        for wrong in ["db", ":5432", "db:0", "db:x", "a,b:5432"] {
            assert!(parse_address(wrong).is_err(), "{wrong}");
        }
    }
}
