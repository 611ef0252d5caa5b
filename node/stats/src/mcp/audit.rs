//! The audit of MCP calls: the limits on a record, and the files with one JSON object on each line.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read as _, Seek as _, SeekFrom, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use chrono::DateTime;
use quorumsql_host::own_file;
use quorumsql_proto::ai::{Phase, Record};
use quorumsql_store::mcp_tokens;
use serde_json::{Value, json};

/// The most bytes of a name or another short text.
const MAX_NAME_BYTES: usize = 128;
/// The most bytes of an OAuth token's subject. The worker refuses longer subjects.
const MAX_SUBJECT_BYTES: usize = 255;
/// The most bytes of a statement or of arguments.
const MAX_TEXT_BYTES: usize = 64 << 10;
/// The most bytes of lines that wait while the file cannot be written. No call runs meanwhile.
const MAX_PENDING_BYTES: usize = 16 << 20;
const KEPT_FILES: u64 = 10;
/// The most bytes at the end of a file that are read after a restart.
const MAX_TAIL_BYTES: u64 = 2 << 20;

/// Removes tokens from a record, wherever a client has put them, and bounds the record's size.
pub(super) fn clean(record: &mut Record) {
    let Record {
        call_id,
        user,
        token_id,
        address,
        client_name,
        era,
        endpoint,
        tool,
        target_id,
        schema,
        verdict,
        error_code,
        digest_text,
        arguments,
        subject,
        ..
    } = record;
    let names = [
        call_id,
        user,
        token_id,
        address,
        client_name,
        era,
        endpoint,
        tool,
        target_id,
        schema,
        verdict,
        error_code,
    ];
    let names = names.into_iter().map(|name| (name, MAX_NAME_BYTES));
    let texts = [
        (subject, MAX_SUBJECT_BYTES),
        (digest_text, MAX_TEXT_BYTES),
        (arguments, MAX_TEXT_BYTES),
    ];
    for (text, limit) in names.chain(texts) {
        cut(text, limit);
        mcp_tokens::mask(text);
    }
}

pub(super) fn cut(text: &mut String, limit: usize) {
    if text.len() > limit {
        let end = (0..=limit).rev().find(|end| text.is_char_boundary(*end));
        text.truncate(end.unwrap_or(0));
        text.push('…');
        text.shrink_to_fit();
    }
}

pub(crate) fn phase_name(phase: Phase) -> &'static str {
    match phase {
        Phase::Begin => "begin",
        Phase::End => "end",
        Phase::Denied => "denied",
        Phase::AuthFailed => "auth_failed",
        Phase::Security => "security",
    }
}

/// Formats a time as RFC 3339, in UTC.
pub fn time(micros: u64) -> String {
    quorumsql_observe::logs::timestamp(micros).replace(' ', "T") + "Z"
}

/// The JSON object for a record, without empty texts.
fn line(record: &Record, node: &str) -> Value {
    let mut line = json!({
        "ts": time(record.time_us),
        "node": node,
        "phase": phase_name(record.phase()),
        "call_id": record.call_id,
        "user": record.user,
        "subject": record.subject,
        "token_id": record.token_id,
        "address": record.address,
        "client_name": record.client_name,
        "era": record.era,
        "endpoint": record.endpoint,
        "tool": record.tool,
        "target_id": record.target_id,
        "schema": record.schema,
        "digest": format!("0x{:016X}", record.digest),
        "digest_text": record.digest_text,
        "args": record.arguments,
        "rules": record.rules,
        "verdict": record.verdict,
        "rows": record.rows,
        "bytes": record.bytes,
        "truncated": record.truncated,
        "duration_ms": record.duration_us as f64 / 1000.0,
        "error_code": record.error_code,
    });
    if let Some(keys) = line.as_object_mut() {
        keys.retain(|_, value| value != "");
    }
    line
}

/// The reverse of [`line`]; `None` for anything else, such as the end of a line.
fn record(line: &[u8]) -> Option<Record> {
    use Phase::{AuthFailed, Begin, Denied, End, Security};
    let line: Value = serde_json::from_slice(line).ok()?;
    let text = |key: &str| line[key].as_str().unwrap_or_default().to_owned();
    let mut phases = [Begin, End, Denied, AuthFailed, Security].into_iter();
    let time = DateTime::parse_from_rfc3339(&text("ts")).ok()?;
    Some(Record {
        time_us: time.timestamp_micros().try_into().ok()?,
        phase: phases
            .find(|phase| line["phase"] == phase_name(*phase))?
            .into(),
        call_id: text("call_id"),
        user: text("user"),
        subject: text("subject"),
        token_id: text("token_id"),
        address: text("address"),
        client_name: text("client_name"),
        era: text("era"),
        endpoint: text("endpoint"),
        tool: text("tool"),
        target_id: text("target_id"),
        schema: text("schema"),
        digest: u64::from_str_radix(text("digest").strip_prefix("0x")?, 16).ok()?,
        digest_text: text("digest_text"),
        arguments: text("args"),
        rules: Vec::from_iter(line["rules"].as_array()?.iter().filter_map(Value::as_i64)),
        verdict: text("verdict"),
        rows: line["rows"].as_u64()?,
        bytes: line["bytes"].as_u64()?,
        truncated: line["truncated"] == true,
        duration_us: (line["duration_ms"].as_f64()? * 1000.0).round() as u64,
        error_code: text("error_code"),
        // Only the counters use it, so no line has it.
        run_id: 0,
    })
}

/// The files `NAME.00000001`, `NAME.00000002` and so on.
#[derive(Default)]
pub struct AuditFile {
    /// NAME; `None` if no file is configured.
    name: Option<PathBuf>,
    max_bytes: u64,
    pending: Vec<u8>,
    has_read_former: bool,
}

impl AuditFile {
    /// Sets the files' name, and the size at which the next file begins.
    pub fn configure(&mut self, name: Option<PathBuf>, max_bytes: u64) {
        (self.name, self.max_bytes) = (name, max_bytes);
    }

    /// The newest records that earlier processes have written, oldest first. Only the first call
    /// with a configured file returns any. Blocks.
    pub fn former_records(&mut self) -> Vec<Record> {
        let Some(name) = self.name.as_ref().filter(|_| !self.has_read_former) else {
            return Vec::new();
        };
        self.has_read_former = true;
        let newest = newest(name).unwrap_or(1);
        let mut lines = tail(&path(name, newest), MAX_TAIL_BYTES).unwrap_or_default();
        // The newest file may have just begun.
        let room = MAX_TAIL_BYTES - lines.len() as u64;
        let before = tail(&path(name, newest.saturating_sub(1)), room);
        lines.splice(..0, before.unwrap_or_default());
        lines
            .split(|byte| *byte == b'\n')
            .filter_map(record)
            .collect()
    }

    /// Queues records for [`Self::flush`], and returns how many had no room.
    pub fn push(&mut self, records: &[Record], node: &str) -> u64 {
        let mut dropped = 0;
        for record in records {
            if self.pending.len() < MAX_PENDING_BYTES {
                self.pending
                    .extend(format!("{}\n", line(record, node)).bytes());
            } else {
                dropped += 1;
            }
        }
        dropped
    }

    /// Writes the queued lines. The file is opened each time, so a file that was moved away is
    /// created again. Blocks.
    ///
    /// # Errors
    /// The file cannot be written. The lines stay queued.
    pub fn flush(&mut self) -> Result<(), String> {
        if let Some(name) = &self.name {
            append(name, self.max_bytes, &self.pending)
                .map_err(|error| format!("cannot write the audit {}: {error}", name.display()))?;
        }
        self.pending = Vec::new();
        Ok(())
    }
}

fn append(name: &Path, max_bytes: u64, lines: &[u8]) -> io::Result<()> {
    let mut number = newest(name)?;
    let mut file = open(name, number)?;
    let mut size = file.metadata()?.len();
    if size >= max_bytes {
        number += 1;
        (file, size) = (open(name, number)?, 0);
        let _none_yet = fs::remove_file(path(name, number.saturating_sub(KEPT_FILES)));
    }
    // Half a line would spoil the next one, too.
    file.write_all(lines)
        .inspect_err(|_| drop(file.set_len(size)))
}

/// The last `bytes` of a file.
fn tail(path: &Path, bytes: u64) -> io::Result<Vec<u8>> {
    let mut file = own_file::open(path)?;
    file.seek(SeekFrom::Start(
        file.metadata()?.len().saturating_sub(bytes),
    ))?;
    let mut tail = Vec::new();
    file.take(bytes).read_to_end(&mut tail)?;
    Ok(tail)
}

fn path(name: &Path, number: u64) -> PathBuf {
    let mut path = name.as_os_str().to_owned();
    path.push(format!(".{number:08}"));
    path.into()
}

fn open(name: &Path, number: u64) -> io::Result<File> {
    let mut options = OpenOptions::new();
    options
        .append(true)
        .create(true)
        .mode(0o640)
        .open(path(name, number))
}

/// The highest number that a file has; 1 if there is none.
fn newest(name: &Path) -> io::Result<u64> {
    let stem = name.file_name().unwrap_or_default().to_string_lossy();
    let number = |entry: io::Result<fs::DirEntry>| {
        let file = entry.ok()?.file_name();
        let digits = file.to_str()?.strip_prefix(&*stem)?.strip_prefix('.')?;
        digits.parse::<u32>().ok().filter(|_| digits.len() == 8)
    };
    let entries = fs::read_dir(name.parent().unwrap_or(name))?;
    Ok(entries.filter_map(number).max().unwrap_or(1).into())
}
