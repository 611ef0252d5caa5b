//! Decides whether one PostgreSQL server could follow another. Physical replication needs equal
//! major versions anyway, so only settings and access rules can differ.

mod hba;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Instant;

use quorumsql_config::ServerAddress;
use quorumsql_replication::pgsql::{Pgsql, standby_name};
use quorumsql_replication::{Connection, ExecutorError, Row, pg_hba_grants, pg_hba_line};
use quorumsql_topology::pgsql_status;
use quorumsql_topology::promotion::{Harm, Obstacle};
use quorumsql_topology::status::pgsql::State;
use quorumsql_wire::sql::quote::pgsql_string;

use self::hba::{Admission, MAX_RULES, Purpose, RULES, ServerLogin, Transport};
use crate::parity::{Scope, Settings};
use crate::profile::{Database, Epoch, Pair, Profile, Profiled};

const STATE: &str = concat!(
    "SELECT in_recovery, session_user AS role, \
    current_setting('ssl') AS ssl, host(inet_server_addr()) AS address, \
    pg_conf_load_time() AS loaded, \
    abs(extract(epoch FROM now() - pg_postmaster_start_time()))::int AS uptime, \
    has_function_privilege('pg_hba_file_rules()', 'EXECUTE') AS sees_rules",
    pgsql_status!(from)
);

/// The settings that a standby needs at least as high as its primary. Otherwise its replay stops
/// (`CheckRequiredParameterValues` in `xlog.c`).
const LIMITS: &str = "SELECT name, setting, source, pending_restart FROM pg_settings \
    WHERE name IN ('max_connections', 'max_locks_per_transaction', 'max_prepared_transactions', \
    'max_wal_senders', 'max_worker_processes')";

/// Continues [`LIMITS`] as `limits`, with the value that a file has for the next start. Only a
/// superuser may read `pg_file_settings`, and the executor reads no file outside the data directory.
/// `postgresql.conf` counts only if no included file is known to override it.
const STORED_LIMITS: &str = r"SELECT name, (SELECT found[1]
    FROM (VALUES (1, 'postgresql.conf'), (2, 'postgresql.auto.conf')) AS files (rank, file),
    regexp_matches(encode(pg_read_binary_file(file, 0, 1048576, true), 'escape'),
    '^[ \t]*' || name || '[ \t=]+''?(\d+)', 'gin') WITH ORDINALITY AS line (found, number)
    WHERE rank = 2 OR (own.pending_restart OR sourcefile = current_setting('config_file'))
    AND current_setting('config_file') = current_setting('data_directory') || '/' || file
    ORDER BY rank DESC, number DESC LIMIT 1) AS stored
    FROM limits JOIN pg_settings AS own USING (name)";

const STANDBYS: &str =
    "SELECT application_name, host(client_addr) AS address FROM pg_stat_replication";

/// Sums up `pg_hba.conf`. A line without a type keeps the server from loading the file.
const RULES_FILE: &str = "SELECT bool_or(type IS NULL) AS is_broken, hashtext(array_agg(\
    (type, database, user_name, address, netmask, auth_method, options))::text) AS hash \
    FROM pg_hba_file_rules()";

/// The most databases in which one user's login is tried.
const MAX_DATABASES: usize = 8;
/// The most standbys of one server whose address is remembered.
const MAX_STANDBYS: usize = 256;

/// The settings and access rules of a server.
pub(crate) struct Facts {
    /// The executor's role.
    role: String,
    is_standby: bool,
    offers_tls: bool,
    /// The address at which the server has accepted the verifier's connection.
    address: Option<IpAddr>,
    limits: Vec<Limit>,
    /// The addresses from which standbys have connected, by the standbys' names.
    standbys: BTreeMap<String, IpAddr>,
    hba_file: HbaFile,
    /// The hash of `pg_hba.conf` when the file was first read after the last reload.
    loaded_hash: Option<String>,
}

/// A row of [`LIMITS`].
struct Limit {
    name: String,
    value: u64,
    /// The command line overrides `ALTER SYSTEM`.
    is_on_command_line: bool,
    /// The value from the next start on; `None` if it was changed in a file that cannot be read.
    next: Option<u64>,
}

/// The contents of `pg_hba.conf`. The server shows the file, not the rules in force (manual,
/// "pg_hba_file_rules"), but the reload of a promotion puts the file in force.
enum HbaFile {
    /// `rules` are rows of [`RULES`].
    Read {
        rules: Vec<Row>,
        hash: String,
    },
    /// The file has [`MAX_RULES`] or more rules for the executor.
    TooLong {
        hash: String,
    },
    Broken,
    /// The executor lacks the optional grants.
    Hidden,
}

impl Profiled for Pgsql {
    type Facts = Facts;

    async fn profile(
        &mut self,
        earlier: Option<&Profile<Facts>>,
    ) -> Result<Profile<Facts>, ExecutorError> {
        let asked_at = Instant::now();
        let state = self.connection.row(STATE).await?;
        let epoch = Epoch::new(
            state.text("loaded").into(),
            state.number("uptime")?,
            asked_at,
        );
        let standbys = standby_addresses(&mut self.connection, earlier).await?;
        let hba_file = if state.is_on("sees_rules") {
            hba_file(&mut self.connection).await?
        } else {
            HbaFile::Hidden
        };
        let same_load = earlier.filter(|earlier| earlier.epoch.stamp == epoch.stamp);
        let first_hash = same_load.and_then(|earlier| earlier.facts.loaded_hash.as_deref());
        let loaded_hash = hba_file
            .hash()
            .map(|hash| first_hash.unwrap_or(hash).into());
        let facts = Facts {
            role: state.text("role").into(),
            is_standby: State(&state).is_standby(),
            offers_tls: state.is_on("ssl"),
            address: state.text("address").parse().ok(),
            limits: limits(&mut self.connection).await?,
            standbys,
            hba_file,
            loaded_hash,
        };
        let settings = Settings::of_pgsql(&mut self.connection, Scope::Results).await?;
        Ok(Profile {
            epoch,
            settings,
            facts,
        })
    }

    async fn databases(
        &mut self,
        user: &str,
        used: &[String],
    ) -> Result<Option<Vec<Database>>, ExecutorError> {
        let used: Vec<_> = used.iter().map(|name| pgsql_string(name)).collect();
        // After the used databases come the user's namesake, those that the user owns, and
        // `postgres` last.
        let sql = format!(
            "SELECT datname, datname = ANY (ARRAY[{}]::name[]) OR d.oid IN (SELECT datid \
             FROM pg_stat_activity WHERE usesysid = r.oid AND datid IS NOT NULL \
             AND application_name <> 'quorumsql-monitor') AS is_used \
             FROM pg_database AS d, pg_roles AS r WHERE rolname = {} AND datallowconn \
             AND NOT datistemplate AND has_database_privilege(r.oid, d.oid, 'CONNECT') \
             ORDER BY is_used DESC, datname <> rolname, datdba <> r.oid, datname = 'postgres', datname \
             LIMIT {MAX_DATABASES}",
            used.join(", "),
            pgsql_string(user)
        );
        let rows = self.connection.rows(&sql).await?;
        let databases = rows.iter().map(|row| Database {
            name: row.text("datname").into(),
            is_used: row.is_on("is_used"),
        });
        Ok(Some(databases.collect()))
    }

    fn judge(pair: &mut Pair<'_, Facts>) {
        let candidate = pair.candidate;
        judge_limits(pair);

        let sslmode = pair.option("sslmode").unwrap_or("prefer");
        match transports(sslmode, candidate.facts.offers_tls) {
            [] => pair.cannot_follow(
                candidate.address,
                &format!("ssl is off, but replication_options has sslmode={sslmode}"),
                "give it a certificate, set ssl = on, and reload",
            ),
            transports => judge_rules(pair, transports),
        }

        if sslmode.starts_with("verify") {
            pair.unverified(
                "the servers' certificates",
                "only a standby can verify them",
            );
        }
        if pair.option("passfile").is_some() {
            pair.unverified("the passfile", "each server needs a line for every other");
        }
        if candidate.facts.hba_file.hash() != candidate.facts.loaded_hash.as_deref() {
            pair.unverified(
                &format!("the logins on {}", candidate.address),
                "its pg_hba.conf has changed since the last reload",
            );
        }
    }
}

/// The addresses of the connected standbys, and of those that `earlier` knew.
async fn standby_addresses(
    connection: &mut Connection,
    earlier: Option<&Profile<Facts>>,
) -> Result<BTreeMap<String, IpAddr>, ExecutorError> {
    let mut standbys = match earlier {
        Some(earlier) if earlier.facts.standbys.len() < MAX_STANDBYS => {
            earlier.facts.standbys.clone()
        }
        _ => BTreeMap::new(),
    };
    for row in connection.rows(STANDBYS).await? {
        if let Ok(address) = row.text("address").parse() {
            standbys.insert(row.text("application_name").into(), address);
        }
    }
    Ok(standbys)
}

async fn limits(connection: &mut Connection) -> Result<Vec<Limit>, ExecutorError> {
    let sql = format!("WITH limits AS ({LIMITS}) {STORED_LIMITS}");
    let stored = connection.rows_if_allowed(&sql).await?;
    let limit = |row: &Row| {
        let name = row.text("name");
        let value = row.number("setting")?;
        let is_on_command_line = row.text("source") == "command line";
        let stored = stored.iter().find(|other| other.text("name") == name);
        let next = match stored.and_then(|stored| stored.number("stored").ok()) {
            _ if is_on_command_line => Some(value),
            Some(stored) if stored != value => Some(stored),
            _ => (!row.is_on("pending_restart")).then_some(value),
        };
        Ok(Limit {
            name: name.into(),
            value,
            is_on_command_line,
            next,
        })
    };
    let rows = connection.rows(LIMITS).await?;
    rows.iter().map(limit).collect()
}

async fn hba_file(connection: &mut Connection) -> Result<HbaFile, ExecutorError> {
    let summary = connection.rows_if_allowed(RULES_FILE).await?.pop();
    // `is_broken` is NULL for an empty file, which the server does not load either.
    let Some(summary) = summary.filter(|summary| summary.get("is_broken") == Some("f")) else {
        return Ok(HbaFile::Broken);
    };
    let hash = summary.text("hash").into();
    let sql = format!("{RULES} LIMIT {MAX_RULES}");
    let rules = connection.rows(&sql).await?;
    Ok(if rules.len() < MAX_RULES {
        HbaFile::Read { rules, hash }
    } else {
        HbaFile::TooLong { hash }
    })
}

impl HbaFile {
    fn hash(&self) -> Option<&str> {
        match self {
            Self::Read { hash, .. } | Self::TooLong { hash } => Some(hash),
            Self::Broken | Self::Hidden => None,
        }
    }
}

impl Facts {
    fn limit(&self, name: &str) -> Option<u64> {
        let limit = self.limits.iter().find(|limit| limit.name == name)?;
        Some(limit.value)
    }
}

fn judge_limits(pair: &mut Pair<'_, Facts>) {
    let follower = pair.follower;
    for limit in &follower.facts.limits {
        let name = &limit.name;
        let Some(needed) = pair.candidate.facts.limit(name) else {
            continue;
        };
        if limit.value >= needed {
            judge_next_start(pair, limit, needed);
            continue;
        }
        // Raising the value on the primary first would stop the standbys with a lower one.
        let is_lower_standby = |profile: &Profile<Facts>| {
            profile.facts.is_standby && profile.facts.limit(name).is_none_or(|value| value < needed)
        };
        if !follower.facts.is_standby && pair.profiles.values().any(is_lower_standby) {
            continue;
        }
        let remedy = if limit.is_on_command_line {
            format!("restart the server with -c {name}={needed} on its command line")
        } else {
            format!("ALTER SYSTEM SET {name} = {needed}; -- then restart the server")
        };
        let fault = format!("its {name} is {}, less than {needed}", limit.value);
        pair.cannot_follow(follower.address, &fault, remedy);
    }
}

/// Judges the value that the follower gets at its next start, which a former primary needs to rejoin.
fn judge_next_start(pair: &mut Pair<'_, Facts>, limit: &Limit, needed: u64) {
    let name = &limit.name;
    let candidate = pair.candidate.address;
    let follower = pair.follower.address;
    let change = match limit.next {
        Some(next) if next >= needed => return,
        Some(next) => format!("its {name} is lowered to {next} at its next start, so"),
        None => format!("its {name} changes at its next start; if it is lowered,"),
    };
    pair.fitness.obstacles.push(Obstacle {
        cause: Harm::Endangers(follower.clone()),
        server: follower.clone(),
        problem: format!("{change} it could not start as a standby of {candidate}, which has {needed}"),
        remedy: format!(
            "set it back to {}, or finish the change: to lower it, restart the primary first and then the standbys, and to raise it, the standbys first",
            limit.value
        ),
    });
}

/// The transports that a standby can try. With `allow` and `prefer`, libpq tries the other
/// transport after a refusal (manual, "Parameter Key Words").
fn transports(sslmode: &str, offers_tls: bool) -> &'static [Transport] {
    match sslmode {
        "allow" | "prefer" if offers_tls => &[Transport::Tls, Transport::Plain],
        "allow" | "prefer" | "disable" => &[Transport::Plain],
        _ if offers_tls => &[Transport::Tls],
        _ => &[],
    }
}

/// Judges the candidate's `pg_hba.conf`.
fn judge_rules(pair: &mut Pair<'_, Facts>, transports: &[Transport]) {
    let candidate = pair.candidate;
    let follower = pair.follower;
    let role = &candidate.facts.role;
    let file = format!("the pg_hba.conf of {}", candidate.address);
    let rules = match &candidate.facts.hba_file {
        HbaFile::Read { rules, .. } => rules,
        HbaFile::TooLong { .. } => return pair.unverified(&file, "it has too many lines"),
        HbaFile::Broken => return pair.unverified(&file, "the server cannot load it"),
        HbaFile::Hidden => {
            let grants = pg_hba_grants(role).join(" and ");
            return pair.unverified(&file, &format!("reading it takes {grants}"));
        }
    };

    // A guessed address is enough to trust the rules, but never to refuse a switchover.
    let known = source_address(pair);
    let likely = known.or(follower.facts.address);
    let admission_from = |address| admission(rules, follower.facts, address, transports);
    if admission_from(likely) == Admission::Admitted {
        return;
    }
    match likely {
        Some(address) if admission_from(known) == Admission::Refused => {
            let line = pg_hba_line(role, address);
            pair.cannot_follow(
                candidate.address,
                &format!("its pg_hba.conf does not allow {role} from {address}"),
                format!("add to its pg_hba.conf, before other lines, and reload: {line}"),
            );
        }
        _ => {
            let why = format!(
                "only a login of {} can tell whether it is allowed",
                follower.address
            );
            pair.unverified(&file, &why);
        }
    }
}

/// Whether `rules` admit all logins that `follower` needs from `address`.
fn admission(
    rules: &[Row],
    follower: &Facts,
    address: Option<IpAddr>,
    transports: &[Transport],
) -> Admission {
    let by_any_transport = |purpose| {
        let answers = transports.iter().map(|&transport| {
            hba::admission(
                rules,
                ServerLogin {
                    purpose,
                    transport,
                    address,
                },
            )
        });
        answers.fold(Admission::Refused, Admission::or)
    };
    let replication = by_any_transport(Purpose::Replication);
    if follower.is_standby {
        replication
    } else {
        // The present primary is rewound before it follows.
        replication.and(by_any_transport(Purpose::Rewind))
    }
}

/// The address from which the follower connects. Its listening address counts only if another
/// server is known to connect from its own, which rules out address translation.
fn source_address(pair: &Pair<'_, Facts>) -> Option<IpAddr> {
    if let Some(address) = seen_address(pair, pair.follower.address) {
        return Some(address);
    }
    let mut profiles = pair.profiles.iter();
    let is_untranslated =
        profiles.any(|(server, profile)| seen_address(pair, server) == profile.facts.address);
    pair.follower.facts.address.filter(|_| is_untranslated)
}

/// The address from which `server` has connected to another server as its standby.
fn seen_address(pair: &Pair<'_, Facts>, server: &ServerAddress) -> Option<IpAddr> {
    let name = standby_name(server);
    let seen_by = |is_standby: bool| {
        let sources = pair.profiles.values().map(|profile| &profile.facts);
        sources
            .filter(|source| source.is_standby == is_standby)
            .filter_map(|source| source.standbys.get(&name).copied())
            .min()
    };
    // A standby has seen the address when it was the primary, and so longer ago.
    let by_primary = seen_by(false);
    by_primary.or_else(|| seen_by(true))
}
