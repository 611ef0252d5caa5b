//! Builds the lacks that both protocols report.

use quorumsql_topology::promotion::{Lack, LackKind, Purpose, Remedy};

/// A lack that keeps the executor from relying on the server.
pub(crate) fn blocking(problem: impl Into<String>, remedy: impl Into<Remedy>) -> Lack {
    Lack {
        problem: problem.into(),
        remedy: remedy.into(),
        kind: LackKind::Blocking,
    }
}

/// A lack that the executor can work with.
pub fn advisory(problem: impl Into<String>, remedy: impl Into<Remedy>) -> Lack {
    Lack {
        kind: LackKind::Advisory,
        ..blocking(problem, remedy)
    }
}

/// A setting with which the server can drop an acknowledged write.
pub(crate) fn lossy(problem: impl Into<String>, remedy: impl Into<Remedy>) -> Lack {
    Lack {
        kind: LackKind::Lossy,
        ..blocking(problem, remedy)
    }
}

/// A property of the server that cannot be checked.
pub(crate) fn unverified(what: &str, why: &str) -> Lack {
    Lack {
        kind: LackKind::Unverified,
        ..blocking(what, why)
    }
}

/// The lack of the optional grant with which the executor ends sessions that block a replica.
pub(crate) fn cannot_end_sessions(grant: String) -> Lack {
    Lack {
        kind: LackKind::Optional(Purpose::EndSessions),
        ..blocking(
            "the failover user may not end other accounts' sessions",
            Remedy::AccountSql(grant),
        )
    }
}

/// The lack of a server that is configured by its Unix socket.
pub(crate) fn unreachable_socket() -> Lack {
    blocking(
        "its address is a Unix socket, where replicas cannot reach it",
        "configure the server with a host and a port",
    )
}

/// The lack of a replica whose connection has `settings` that are missing from
/// `replication_options`; `None` if `settings` is empty.
pub(crate) fn unlisted_settings(settings: &str) -> Option<Lack> {
    (!settings.is_empty()).then(|| {
        advisory(
            format!(
                "it replicates with {settings}, which replication_options lacks, so after a \
                 promotion a replica can connect without that"
            ),
            format!(
                "put {settings} into failover_domains.replication_options, and LOAD FAILOVER TO \
                 RUNTIME; files must have the same path on every server. Or change the replica"
            ),
        )
    })
}
