//! Hints in the first comment of a statement: `/* hostgroup=1 */ SELECT …`.

/// A longer comment has no hints.
const MAX_COMMENT: usize = 1023;

/// What the first comment says in `key=value` pairs, separated by `;`.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Hints {
    /// `hostgroup=`.
    pub hostgroup: Option<u32>,
    /// All other keys, and `hostgroup` if its value is no number; in lower case.
    pub ignored: Vec<Box<str>>,
}

impl Hints {
    /// Reads a comment from its `/*` to its `*/`; `None` = it has no pairs.
    pub(super) fn read(comment: &[u8]) -> Option<Box<Self>> {
        let body = comment
            .strip_prefix(b"/*")?
            .strip_suffix(b"*/")
            .filter(|body| body.len() <= MAX_COMMENT)?;
        let is_key = |key: &str| {
            !key.is_empty()
                && key
                    .bytes()
                    .all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
        };
        let pairs = body
            .split(|byte| *byte == b';')
            .filter_map(|pair| std::str::from_utf8(pair).ok()?.split_once('='));
        let mut hints = Self::default();
        for (key, value) in pairs
            .map(|(key, value)| (key.trim(), value.trim()))
            .filter(|(key, _)| is_key(key))
        {
            match value.parse() {
                Ok(hostgroup) if key.eq_ignore_ascii_case("hostgroup") => {
                    hints.hostgroup = Some(hostgroup)
                }
                _ => hints.ignored.push(key.to_ascii_lowercase().into()),
            }
        }
        (hints != Self::default()).then(|| Box::new(hints))
    }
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
                "cache_ttl,mirror",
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
