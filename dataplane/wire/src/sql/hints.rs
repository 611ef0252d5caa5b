//! Hints in the first comment of a statement: `/* hostgroup=1 */ SELECT …`.

use super::WorkloadClass;

/// A longer comment has no hints.
pub(super) const MAX_COMMENT: usize = 1023;

/// The largest `query_retries`, as in the column `retries`.
const MAX_RETRIES: u32 = 1000;
/// The largest `max_lag_ms`.
const MAX_LAG: u64 = 600_000;

/// The `key=value` pairs of the first comment, separated by `;`. Times are milliseconds.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Hints {
    /// `hostgroup=`.
    pub hostgroup: Option<u32>,
    /// `cache_ttl=`.
    pub cache_ttl: Option<u64>,
    /// `query_timeout=`.
    pub timeout: Option<u32>,
    /// `query_retries=`.
    pub retries: Option<u32>,
    /// `query_delay=`.
    pub delay: Option<u64>,
    /// `mirror=`: a hostgroup.
    pub mirror: Option<u32>,
    /// `max_lag_ms=`.
    pub max_lag: Option<u64>,
    /// `min_epoch_ms=`, since 1970.
    pub min_epoch: Option<u64>,
    /// `min_gtid=` is present, with a value.
    pub has_min_gtid: bool,
    /// `create_new_connection=1`.
    pub new_connection: bool,
    /// `workload_class=`.
    pub workload_class: Option<WorkloadClass>,
    /// The keys that are unknown or have an invalid value, in lower case.
    pub ignored: Vec<Box<str>>,
}

impl Hints {
    /// Reads a comment from its `/*` to its `*/`; `None` if it has no pairs.
    pub(super) fn read(comment: &[u8]) -> Option<Box<Self>> {
        let mut hints = Self::default();
        for (key, value) in pairs(comment) {
            let key = key.to_ascii_lowercase();
            if hints.set(key.as_bytes(), value).is_none() {
                hints.ignored.push(key.into());
            }
        }
        (hints != Self::default()).then(|| Box::new(hints))
    }

    /// Writes all that [`Self::read`] takes from a comment: the keys, and the values that are not
    /// ignored. Returns the number of bytes, which is at most [`MAX_COMMENT`] + 1.
    pub(super) fn write_key(comment: &[u8], out: &mut [u8]) -> usize {
        let mut length = 0;
        for (key, value) in pairs(comment) {
            let lower = &mut out[length..length + key.len()];
            lower.copy_from_slice(key.as_bytes());
            lower.make_ascii_lowercase();
            length += key.len();
            if Self::default().set(lower, value).is_some() {
                out[length] = b'=';
                out[length + 1..][..value.len()].copy_from_slice(value.as_bytes());
                length += 1 + value.len();
            }
            out[length] = b';';
            length += 1;
        }
        length
    }

    /// Applies one pair; `None` if the key is unknown or the value invalid.
    fn set(&mut self, key: &[u8], value: &str) -> Option<()> {
        let large = value.parse::<u64>().ok();
        let small = value.parse::<u32>().ok();
        match key {
            b"hostgroup" => self.hostgroup = Some(small?),
            b"cache_ttl" => self.cache_ttl = Some(large?),
            b"query_timeout" => self.timeout = Some(small?),
            b"query_retries" => self.retries = Some(small.filter(|count| *count <= MAX_RETRIES)?),
            b"query_delay" => self.delay = Some(large?),
            b"mirror" => self.mirror = Some(small?),
            b"max_lag_ms" => self.max_lag = Some(large.filter(|lag| *lag <= MAX_LAG)?),
            b"min_epoch_ms" => self.min_epoch = Some(large?),
            b"min_gtid" if !value.is_empty() => self.has_min_gtid = true,
            b"create_new_connection" => self.new_connection = small.filter(|flag| *flag <= 1)? == 1,
            b"workload_class" => self.workload_class = Some(WorkloadClass::parse(value)?),
            _ => return None,
        }
        Some(())
    }
}

/// The keys and values of a comment, without the blanks around them.
fn pairs(comment: &[u8]) -> impl Iterator<Item = (&str, &str)> {
    let body = comment
        .strip_prefix(b"/*")
        .and_then(|rest| rest.strip_suffix(b"*/"));
    let body = body
        .filter(|body| body.len() <= MAX_COMMENT)
        .unwrap_or_default();
    let is_key = |key: &str| {
        !key.is_empty()
            && key
                .bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
    };
    let mut start = 0;
    memchr::memchr_iter(b';', body)
        .chain([body.len()])
        .map(move |end| &body[std::mem::replace(&mut start, end + 1)..end])
        .filter_map(|pair| std::str::from_utf8(pair).ok()?.split_once('='))
        .map(|(key, value)| (key.trim(), value.trim()))
        .filter(move |(key, _)| is_key(key))
}

#[cfg(test)]
mod tests {
    use crate::sql::{ScanOptions, StatementFacts, scan_mysql, scan_pgsql};

    fn found(facts: &StatementFacts) -> (Option<u32>, String) {
        facts
            .hints
            .as_ref()
            .map(|hints| (hints.hostgroup, hints.ignored.join(",")))
            .unwrap_or_default()
    }

    #[test]
    fn the_first_comment_is_read_in_both_dialects() {
        let long = format!("/* hostgroup=1;{} */ SELECT 1", " ".repeat(1024));
        let mut facts = StatementFacts::new();
        for (sql, hostgroup, ignored) in [
            ("/* hostgroup=1 */ SELECT 1", Some(1), ""),
            ("SELECT 1", None, ""),
            ("SELECT /* ;hostgroup=1 */ 1", Some(1), ""),
            ("SELECT /*+ ;hostgroup=2 */ 1", Some(2), ""),
            (
                "SELECT 1 /*Cache_ttl=5; HOSTGROUP = 0;mirror=*/",
                Some(0),
                "mirror",
            ),
            (
                "/* max_lag_ms=600001;query_retries=1001;min_gtid=;Route=a */ SELECT 1",
                None,
                "max_lag_ms,query_retries,min_gtid,route",
            ),
            ("/* hostgroup=-1 */ SELECT 1", None, "hostgroup"),
            ("/* hostgroup=4294967296 */ SELECT 1", None, "hostgroup"),
            ("/* first */ /* hostgroup=1 */ SELECT 1", None, ""),
            ("SELECT /*+ SET_VAR(a=1) */ 1", None, ""),
            (
                "SELECT '/* hostgroup=1 */', \"/* hostgroup=1 */\" -- /* hostgroup=1 */",
                None,
                "",
            ),
            ("SELECT 1 /* hostgroup=1", None, ""),
            ("/*/", None, ""),
            (&long, None, ""),
        ] {
            scan_mysql(sql.as_bytes(), &ScanOptions::MYSQL, &mut facts);
            assert_eq!(found(&facts), (hostgroup, ignored.into()), "MySQL: {sql}");
            scan_pgsql(sql.as_bytes(), &ScanOptions::PGSQL, &mut facts);
            assert_eq!(
                found(&facts),
                (hostgroup, ignored.into()),
                "PostgreSQL: {sql}"
            );
        }
    }

    #[test]
    fn data_and_executed_comments_are_no_hints() {
        let mut facts = StatementFacts::new();
        for sql in [
            r"SELECT '\', '/* hostgroup=1 */'",
            "SELECT `/* hostgroup=1 */`",
            "UPDATE t SET /*M! hostgroup=1 */",
        ] {
            scan_mysql(
                sql.as_bytes(),
                &ScanOptions {
                    backslash_escapes: false,
                    ..ScanOptions::MYSQL
                },
                &mut facts,
            );
            assert_eq!(facts.hints, None, "{sql}");
        }
    }
}
