//! Functions that a statement calls, and whether they leave anything in the session: the server is asked once, for it has their texts.
//!
//! A function is judged by its words, and by those of the functions that it calls. It may set a parameter, take a lock, make a temporary table,
//! listen, or run what it is given: then its caller keeps the connection, as nobody could tell what is there. So it does behind functions in other
//! languages than SQL and PL/pgSQL, which keep variables, and in C but for [`LIBRARIES`].

use std::hash::{BuildHasher as _, RandomState};

use quorumsql_wire::sql::writing_functions;

use crate::config::HostgroupId;
use crate::intern::HashedMap;

/// Time for which an answer holds, in microseconds: functions are replaced by other ways, too.
const AGE_US: u64 = 600_000_000;
/// Answers that are kept.
const LIMIT: usize = 10_000;

/// Libraries of C functions that leave nothing in the session (PostgreSQL 15 `contrib`, PostGIS and some others). `dblink` is none of them.
const LIBRARIES: &str = "_int,adminpack,amcheck,autoinc,bloom,btree_gin,btree_gist,citext,cube,dict_int,dict_xsyn,earthdistance,file_fdw,\
    fuzzystrmatch,hstore,insert_username,lo,ltree,moddatetime,old_snapshot,pageinspect,pg_buffercache,pg_freespacemap,pg_prewarm,\
    pg_stat_statements,pg_surgery,pg_trgm,pg_visibility,pg_walinspect,pgcrypto,pgrowlocks,pgstattuple,pgxml,plpgsql,postgres_fdw,refint,seg,\
    sslinfo,tablefunc,tcn,tsm_system_rows,tsm_system_time,unaccent,uuid-ossp,address_standardizer,libpgrouting,postgis,postgis_raster,\
    postgis_topology,timescaledb,vector";

/// Functions that a database has, by their names in all schemas.
#[derive(Debug, Default)]
pub(crate) struct KnownFunctions {
    hasher: RandomState,
    known: HashedMap<FunctionVerdict>,
}

/// What a call of a function leaves in the session.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum CallTrace {
    /// Nothing.
    Nothing,
    /// It may write, and so take numbers of sequences, or ask for them.
    Sequences,
    /// It may set, lock, listen, make temporary objects …
    State,
}

impl CallTrace {
    /// By the number of rows of the answer to a [`question`].
    pub(crate) fn of_rows(count: u64) -> Self {
        match count {
            0 => Self::Nothing,
            1 => Self::Sequences,
            _ => Self::State,
        }
    }
}

#[derive(Clone, Copy, Debug)]
struct FunctionVerdict {
    trace: CallTrace,
    /// When the server was asked, in microseconds.
    time: u64,
}

/// A database: the hostgroup where it is written, and its name.
pub(crate) type Database<'d> = (HostgroupId, &'d str);

impl KnownFunctions {
    /// What a call of a function leaves in the session; `None` = the server is to be asked. Answers from before functions were `changed` do not hold.
    pub(crate) fn trace(
        &self,
        database: Database<'_>,
        name: &str,
        changed: u64,
        now: u64,
    ) -> Option<CallTrace> {
        if !is_plain(name) {
            return Some(CallTrace::State);
        }
        let answer = self
            .known
            .get(&self.hasher.hash_one((database, name)))
            .filter(|answer| answer.time > changed && now < answer.time + AGE_US);
        answer.map(|answer| answer.trace)
    }

    /// Whether a function neither wrote nor left anything in the session when the server was asked last, however long ago that is.
    pub(crate) fn was_harmless(&self, database: Database<'_>, name: &str, changed: u64) -> bool {
        self.known
            .get(&self.hasher.hash_one((database, name)))
            .is_some_and(|answer| answer.time > changed && answer.trace == CallTrace::Nothing)
    }

    /// Notes an answer.
    pub(crate) fn note(&mut self, database: Database<'_>, name: &str, trace: CallTrace, time: u64) {
        if self.known.len() >= LIMIT {
            self.known.clear();
        }
        self.known.insert(
            self.hasher.hash_one((database, name)),
            FunctionVerdict { trace, time },
        );
    }
}

/// Whether a name can stand in a question as it is.
fn is_plain(name: &str) -> bool {
    (1..=63).contains(&name.len())
        && name
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
}

/// A query with as many rows as [`CallTrace`] has steps to what a function of this name leaves in the session. 16384 is the first number that is not the
/// server's own.
pub(crate) fn question(name: &str) -> String {
    const TEXT: &str = r#"WITH RECURSIVE called (id, source) AS (
    SELECT oid, prosrc FROM pg_catalog.pg_proc WHERE proname OPERATOR(pg_catalog.=) ANY (ARRAY['NAME', pg_catalog.lower('NAME')])
    UNION SELECT inside.oid, inside.prosrc FROM called,
        LATERAL pg_catalog.regexp_matches(source, '([[:alpha:]_][[:alnum:]_$]*)"?[[:space:]]*[(]', 'g') AS names (found), pg_catalog.pg_proc AS inside
        WHERE id OPERATOR(pg_catalog.>=) 16384 AND inside.proname OPERATOR(pg_catalog.=) ANY (ARRAY[found[1], pg_catalog.lower(found[1])]))
SELECT pg_catalog.generate_series(1, pg_catalog.max(CASE WHEN leaves_state THEN 2 WHEN source OPERATOR(pg_catalog.~*)
    '[[:<:]](insert|update|delete|merge|copy|call|truncate|notify|create|alter|drop|refresh|grant|revoke|reassign|import|analy[sz]e|reindex'
    '|cluster|lock|checkpoint|(for|key)[[:space:]]+share|comment[[:space:]]+on|security[[:space:]]+label)[[:>:]]'
    OR proname OPERATOR(pg_catalog.~) 'WRITING' THEN 1 ELSE 0 END))
FROM called JOIN pg_catalog.pg_proc AS f ON f.oid OPERATOR(pg_catalog.=) id
    JOIN pg_catalog.pg_language AS l ON l.oid OPERATOR(pg_catalog.=) prolang
    CROSS JOIN LATERAL (SELECT CASE
    WHEN lanname OPERATOR(pg_catalog.=) ANY ('{internal,c}') THEN proname OPERATOR(pg_catalog.~)
        '^(set_config|setseed|pg_(try_)?advisory_(lock|unlock)|pg_backend_pid|set_limit|query_to_xml|pg_replication_origin_session)'
        OR (lanname OPERATOR(pg_catalog.=) 'c'
            AND pg_catalog.regexp_replace(probin, '^.*/|-[0-9.]+$|[.]so$', '', 'g') OPERATOR(pg_catalog.<>) ALL ('{LIBRARIES}'))
    WHEN lanname OPERATOR(pg_catalog.=) ANY ('{sql,plpgsql}') THEN source OPERATOR(pg_catalog.=) ''
        OR proconfig::pg_catalog.text OPERATOR(pg_catalog.~) '[{,"][^=]*[.][^=]*='
        OR source OPERATOR(pg_catalog.~*) ('(^|[;>''$]|[[:<:]](begin|then|else|loop)[[:>:]])([[:space:]]|--([^[:cntrl:]]|[[:blank:]])*|/[*].*?[*]/)*'
            '(set|reset|listen|prepare|load|discard)[[:>:]]'
            '(?![[:space:]]+(local[[:space:]]+[a-z_]+[[:space:]]*(=|to[[:>:]])|constraints[[:>:]]|transaction[[:>:]]))'
            '|[[:<:]](temp|temporary|pg_temp|hold|pg_settings)[[:>:]]|[[:<:]]execute[[:>:]](?![[:space:]]+(function|procedure)[[:>:]])')
    ELSE true END) AS judged (leaves_state)"#;
    // The name last: it may have one of the other words in it.
    TEXT.replace("LIBRARIES", LIBRARIES)
        .replace("WRITING", &writing_functions())
        .replace("NAME", name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answers_are_kept_for_a_while() {
        use CallTrace::{Nothing, Sequences, State};
        let mut functions = KnownFunctions::default();
        let (here, there) = ((HostgroupId(1), "a"), (HostgroupId(1), "b"));
        functions.note(here, "f", Sequences, 5);
        functions.note(here, "g", State, 5);
        functions.note(here, "h", Nothing, 5);
        assert_eq!(
            (
                functions.trace(here, "f", 0, 6),
                functions.trace(here, "g", 0, 6)
            ),
            (Some(Sequences), Some(State))
        );
        assert_eq!(
            (
                functions.trace(there, "f", 0, 6),
                functions.trace(here, "f", 0, 5 + AGE_US)
            ),
            (None, None)
        );
        assert_eq!(
            (
                functions.was_harmless(here, "h", 0),
                functions.was_harmless(here, "f", 0),
                functions.was_harmless(there, "h", 0)
            ),
            (true, false, false)
        );
        assert_eq!(
            (
                functions.trace(here, "", 0, 6),
                functions.trace(here, "a'b", 0, 6)
            ),
            (Some(State), Some(State))
        );
        assert_eq!(
            (
                functions.trace(here, "f", 6, 7),
                functions.was_harmless(here, "h", 6)
            ),
            (None, false)
        );
        assert_eq!(
            (CallTrace::of_rows(0), CallTrace::of_rows(2)),
            (Nothing, State)
        );
    }
}
