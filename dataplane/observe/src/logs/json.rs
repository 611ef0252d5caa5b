//! Encodes log records as JSON lines, with ProxySQL's keys in ProxySQL's order.

use std::fmt::Display;
use std::io::Write as _;

use quorumsql_config::Protocol;

use super::event::{QueryEvent, timestamp};

/// A builder for one JSON object on one line. It ignores write errors, because writing to a `Vec`
/// cannot fail.
pub(super) struct Line<'a> {
    out: &'a mut Vec<u8>,
    separator: char,
}

impl<'a> Line<'a> {
    pub(super) fn begin(out: &'a mut Vec<u8>) -> Self {
        let separator = '{';
        Self { out, separator }
    }

    /// Adds a value whose `Display` output is valid JSON.
    pub(super) fn plain(&mut self, key: &str, value: impl Display) {
        let separator = std::mem::replace(&mut self.separator, ',');
        let _ = write!(self.out, "{separator}\"{key}\":{value}");
    }

    pub(super) fn text(&mut self, key: &str, value: &str) {
        self.plain(key, "");
        let _ = serde_json::to_writer(&mut *self.out, value);
    }

    pub(super) fn end(self) {
        self.out.extend_from_slice(b"}\n");
    }
}

/// Appends an event. `with_times` adds the breakdown of its duration.
pub(super) fn encode(event: &QueryEvent, protocol: Protocol, with_times: bool, out: &mut Vec<u8>) {
    let mut line = Line::begin(out);
    let hostgroup = event.server.as_ref().map(|(id, _)| i64::from(id.0));
    line.plain("hostgroup_id", hostgroup.unwrap_or(-1));
    line.plain("thread_id", event.session);
    line.text("event", event.kind.name(protocol));
    line.text("username", &event.user);
    line.text("schemaname", &event.schema);
    line.text("client", &event.client);
    if let Some((_, server)) = &event.server {
        line.text("server", server);
    }
    if let Some(rows) = event.rows_affected {
        line.plain("rows_affected", rows);
    }
    if event.insert_id != 0 {
        line.plain("last_insert_id", event.insert_id);
    }
    line.plain("rows_sent", event.rows_sent);
    line.text("query", &String::from_utf8_lossy(&event.text));
    line.plain("starttime_timestamp_us", event.start_time);
    line.text("starttime", &timestamp(event.start_time));
    line.plain("endtime_timestamp_us", event.end_time);
    line.text("endtime", &timestamp(event.end_time));
    line.plain("duration_us", event.end_time - event.start_time);
    line.plain("digest", format_args!("\"0x{:016X}\"", event.digest));
    if let Some(id) = event.statement_id {
        line.plain("client_stmt_id", id);
    }
    append_extra_keys(event, with_times, &mut line);
    line.end();
}

/// Appends the keys that ProxySQL does not have.
fn append_extra_keys(event: &QueryEvent, with_times: bool, line: &mut Line<'_>) {
    if let Some(error) = &event.error {
        if error.number != 0 {
            line.plain("errno", error.number);
        }
        line.text("sqlstate", &error.sqlstate);
        if !error.message.is_empty() {
            line.text("error", &error.message);
        }
    }
    if with_times {
        line.plain("queue_us", event.times.queue);
        line.plain("connect_us", event.times.connect);
        line.plain("server_us", event.times.server);
        line.plain("client_us", event.times.client);
    }
    if let Some(parameters) = &event.parameters {
        line.plain("params", parameters);
    }
}
