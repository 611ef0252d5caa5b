//! The statements that clients run on all members, for `ctl top` and `ctl tail`.

use std::cmp::Reverse;

use quorumsql_config::{HostgroupId, Protocol};
use quorumsql_observe::logs::tail::{self, MAX_TEXT_BYTES, TooManyReaders};
use quorumsql_observe::logs::{QueryEvent, timestamp};
use quorumsql_proto::admin::{
    DigestList, DigestTotals, GetDigestsRequest, NodeDigests, ReadTailRequest, TailFilter,
    TailPage, TailStatement,
};

use crate::excerpt::Excerpt;
use crate::members::StatsRequest;
use crate::{PROTOCOLS, Statistics};

/// Why a tail cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum TailError {
    /// The filter names an unknown protocol.
    #[error("protocol must be mysql or pgsql")]
    Protocol,
    /// The filter's digest is malformed.
    #[error("digest must be 0x and up to 16 hexadecimal digits")]
    Digest,
    /// The filter's text is too long to match.
    #[error("text may have at most {MAX_TEXT_BYTES} bytes")]
    Text,
    /// The member has no room for the reader.
    #[error(transparent)]
    Busy(#[from] TooManyReaders),
}

impl Statistics {
    /// The digests of all members. Blocks.
    pub fn digests_of_members(&self, request: GetDigestsRequest) -> DigestList {
        let mut warnings = Vec::new();
        let lists = self.lists(StatsRequest::Digests(request), &mut warnings);
        let nodes = lists.into_iter().map(|(member, digests)| NodeDigests {
            node_id: member.node_id,
            name: member.name,
            digests,
        });
        DigestList {
            nodes: nodes.collect(),
            warnings,
        }
    }

    /// The statements that have ended on all members since the reader's last call. Blocks.
    ///
    /// # Errors
    /// The filter is invalid.
    pub fn tail_of_members(&self, request: ReadTailRequest) -> Result<TailPage, TailError> {
        filter(request.filter.clone().unwrap_or_default())?;
        let mut all = TailPage::default();
        let request = StatsRequest::Tail(Box::new(request));
        for (member, page, _) in self.ask_all::<TailPage>(request, &mut all.warnings) {
            all.dropped += page.dropped;
            all.statements
                .extend(page.statements.into_iter().map(|statement| TailStatement {
                    node: member.name.clone(),
                    ..statement
                }));
        }
        all.statements
            .sort_by(|one, other| one.time.cmp(&other.time));
        Ok(all)
    }

    pub(super) async fn own_digests(&self, wanted: GetDigestsRequest) -> Excerpt<DigestTotals> {
        let within = u64::from(wanted.seen_within_s);
        let mut totals = Vec::new();
        for protocol in PROTOCOLS {
            let rows = self.dataplane.digests(protocol, false).await.into_iter();
            let rows = rows.filter(|row| within == 0 || row.last_seen_ago <= within);
            totals.extend(rows.map(|row| DigestTotals {
                protocol: name(protocol).into(),
                hostgroup: row.hostgroup.map(|hostgroup| hostgroup.0),
                digest: format!("0x{:016X}", row.digest),
                text:
                    String::from_utf8_lossy(&row.text[..row.text.len().min(MAX_TEXT_BYTES)]).into(),
                count: row.count,
                time_us: row.sum_time,
                rows: row.rows_sent + row.rows_affected,
                user: row.user,
                schema: row.schema,
                client: row.client,
            }));
        }
        totals.sort_by_key(|totals| Reverse(totals.time_us));
        Excerpt::whole(totals)
    }

    pub(super) fn own_tail(&self, request: ReadTailRequest) -> Result<TailPage, TailError> {
        let filter = filter(request.filter.unwrap_or_default())?;
        let read = self.dataplane.read_tail(request.reader, filter)?;
        Ok(TailPage {
            statements: read.events.into_iter().map(statement).collect(),
            dropped: read.dropped,
            warnings: Vec::new(),
        })
    }
}

const fn name(protocol: Protocol) -> &'static str {
    match protocol {
        Protocol::Mysql => "mysql",
        Protocol::Pgsql => "pgsql",
    }
}

fn filter(given: TailFilter) -> Result<tail::TailFilter, TailError> {
    let protocol = (!given.protocol.is_empty()).then(|| {
        let named = PROTOCOLS.into_iter().find(|it| name(*it) == given.protocol);
        named.ok_or(TailError::Protocol)
    });
    let digest = (!given.digest.is_empty()).then(|| {
        let digits = given.digest.strip_prefix("0x").ok_or(TailError::Digest)?;
        u64::from_str_radix(digits, 16).map_err(|_| TailError::Digest)
    });
    if given.text.len() > MAX_TEXT_BYTES {
        return Err(TailError::Text);
    }
    Ok(tail::TailFilter {
        protocol: protocol.transpose()?,
        user: given.user,
        schema: given.schema,
        hostgroup: given.hostgroup.map(HostgroupId),
        digest: digest.transpose()?,
        text: given.text,
        min_micros: given.min_duration_us,
        errors_only: given.errors_only,
    })
}

fn statement((protocol, event): (Protocol, QueryEvent)) -> TailStatement {
    let (hostgroup, server) = event.server.unzip();
    TailStatement {
        time: timestamp(event.end_time),
        node: String::new(),
        protocol: name(protocol).into(),
        session: event.session,
        user: event.user,
        schema: event.schema,
        client: event.client,
        hostgroup: hostgroup.map(|hostgroup| hostgroup.0),
        server: server.unwrap_or_default(),
        digest: format!("0x{:016X}", event.digest),
        text: String::from_utf8_lossy(&event.text).into(),
        duration_us: event.end_time - event.start_time,
        queue_us: event.times.queue,
        connect_us: event.times.connect,
        server_us: event.times.server,
        client_us: event.times.client,
        rows: event.rows_sent + event.rows_affected.unwrap_or(0),
        error: event.error.map(|error| error.code()).unwrap_or_default(),
    }
}
