//! The settings of PostgreSQL sessions and server connections, and the steps that align the two.
//!
//! A client's start-up parameters are part of the pool key, and its server connections are opened
//! with them, so RESET on the server returns to the client's own values. Later changes are
//! replayed: before a session uses a connection, the proxy sets whatever differs. Equal parameters
//! are stored once per worker, so the usual check compares two pointers.

use std::sync::Arc;

use quorumsql_config::intern::Interner;
use quorumsql_wire::pgsql::frontend;
use quorumsql_wire::sql::{SessionChange, SettingValue};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The only start-up parameter that is aligned instead of being part of the pool key. Clients often
/// put their host and process into it, and it does not affect statements.
pub const APPLICATION_NAME: &str = "application_name";
/// A value of this parameter may name only one half (`ISO` or `DMY`) and leave the other unchanged.
pub const DATE_STYLE: &str = "datestyle";
/// The most parameters that a client may set. Start-up packets are bounded by their length instead.
const LIMIT: usize = 256;
/// The role decides which parameters may be set, so it is reset first and set last.
const ROLE: &str = "role";
/// The encoding decides how the server reads the values that follow, so it is set before them.
const ENCODING: &str = "client_encoding";

/// The settings that a session wants or that a server connection has.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct Settings {
    parameters: Arc<Parameters>,
    application_name: Arc<str>,
}

/// Parameters with their values, sorted by name. Names are unique and in lower case.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct Parameters(Vec<(String, String)>);

/// A parameter and its new value. `None` resets it to the value that the connection was opened
/// with.
pub(crate) type ParameterChange<'s> = (&'s str, Option<&'s str>);

/// The error for a change that cannot be replayed on another connection. The session must stay
/// pinned.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct NotReplayable;

impl Settings {
    /// The settings of a start-up packet. The last value of a repeated name wins.
    pub fn from_startup(mut parameters: Vec<(String, String)>) -> Self {
        parameters.reverse();
        parameters.sort_by(|(one, _), (other, _)| one.cmp(other));
        parameters.dedup_by(|(later, _), (first, _)| later == first);
        let mut application_name = Arc::default();
        parameters.retain_mut(|(name, value)| {
            match name.as_str() {
                APPLICATION_NAME => application_name = escaped_name(value).into(),
                // UTF-8 has many spellings, and each would get its own pool.
                ENCODING if is_utf8(value) => "UTF8".clone_into(value),
                _ => {}
            }
            name != APPLICATION_NAME
        });
        Self {
            parameters: Arc::new(Parameters(parameters)),
            application_name,
        }
    }

    /// The settings of a server connection that was opened with these start-up parameters.
    pub(crate) fn opened_with(parameters: &[(String, String)]) -> Self {
        Self {
            parameters: Arc::new(Parameters(
                parameters
                    .iter()
                    .filter(|(name, _)| name != APPLICATION_NAME)
                    .cloned()
                    .collect(),
            )),
            application_name: Arc::default(),
        }
    }

    /// The start-up parameters for a new server connection, without `application_name`.
    pub fn opening(&self) -> Vec<(String, String)> {
        self.parameters.0.clone()
    }

    /// These settings with `encoding` as their `client_encoding`, unless they have one.
    pub fn or_encoding(&self, encoding: &str) -> Self {
        let mut parameters = self.opening();
        if let Err(index) = parameters.binary_search_by(|(name, _)| name.as_str().cmp(ENCODING)) {
            parameters.insert(index, (ENCODING.into(), encoding.into()));
        }
        Self {
            parameters: Arc::new(Parameters(parameters)),
            application_name: Arc::clone(&self.application_name),
        }
    }

    /// Interns the parameters in `known`, so that equal settings share one allocation.
    pub fn shared(self, known: &mut Interner<Parameters>) -> Self {
        Self {
            parameters: known
                .intern_sized(Arc::unwrap_or_clone(self.parameters), Parameters::bytes),
            ..self
        }
    }

    /// All parameters but `application_name`.
    #[inline]
    pub fn parameters(&self) -> &Arc<Parameters> {
        &self.parameters
    }

    /// The parameters that can affect how a statement is parsed: all but custom settings, which
    /// have a dot in their names.
    pub fn parse_parameters(&self) -> Arc<Parameters> {
        let is_own = |(name, _): &(String, String)| name.contains('.');
        if !self.parameters.0.iter().any(is_own) {
            return Arc::clone(&self.parameters);
        }
        Arc::new(Parameters(
            self.parameters
                .0
                .iter()
                .filter(|parameter| !is_own(parameter))
                .cloned()
                .collect(),
        ))
    }

    /// The names of the parameters, without `application_name`.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.parameters.iter().map(|(name, _)| name)
    }

    /// Whether literals mean the same under these settings as under `others`.
    #[inline]
    pub fn reads_literals_as(&self, others: &Arc<Parameters>) -> bool {
        let of_literals = |(name, _): &(&str, &str)| affects_literals(name);
        Arc::ptr_eq(&self.parameters, others)
            || self
                .parameters
                .iter()
                .filter(of_literals)
                .eq(others.iter().filter(of_literals))
    }

    /// The value of `name`; `None` if the server's default applies.
    #[inline]
    pub fn get(&self, name: &str) -> Option<&str> {
        if name == APPLICATION_NAME {
            Some(&self.application_name)
        } else {
            self.parameters.get(name)
        }
    }

    /// The reason to refuse these start-up parameters, if any. The refused ones change the session
    /// in ways that its statements do not show.
    pub fn unsuitable(&self) -> Option<&'static str> {
        let off = |value: &str| {
            ["off", "false", "no", "0"]
                .iter()
                .any(|off| off.eq_ignore_ascii_case(value.trim()))
        };
        if self
            .get("search_path")
            .is_some_and(|path| path.to_ascii_lowercase().contains("pg_temp"))
        {
            return Some(
                "a search_path with pg_temp cannot be a start-up parameter: use SET in the session",
            );
        }
        if self.get("standard_conforming_strings").is_some_and(off) {
            return Some(
                "standard_conforming_strings = off cannot be a start-up parameter: use SET in the session",
            );
        }
        if self.get("session_authorization").is_some() {
            return Some(
                "session_authorization cannot be a start-up parameter: use SET in the session",
            );
        }
        None
    }

    /// Applies a statement's change. `start` has the session's start-up settings, for RESET.
    ///
    /// # Errors
    /// The change cannot be replayed on another connection.
    pub fn apply(&mut self, change: &SessionChange, start: &Self) -> Result<(), NotReplayable> {
        match change {
            SessionChange::Set(name, SettingValue::Text(value)) if name == APPLICATION_NAME => {
                self.application_name = value.as_str().into()
            }
            SessionChange::Set(name, SettingValue::Text(value)) => {
                Arc::make_mut(&mut self.parameters).set(name, value)?
            }
            SessionChange::Reset(name) if name == APPLICATION_NAME => {
                self.application_name = Arc::clone(&start.application_name)
            }
            SessionChange::Reset(name) => {
                Arc::make_mut(&mut self.parameters).set_as(name, &start.parameters)
            }
            SessionChange::ResetAll => {
                let before = std::mem::replace(self, start.clone());
                if before.get(ROLE) != start.get(ROLE) {
                    Arc::make_mut(&mut self.parameters).set_as(ROLE, &before.parameters);
                }
            }
            SessionChange::Local(_)
            | SessionChange::Deallocate(_)
            | SessionChange::DeallocateAll => {}
            SessionChange::Set(_, SettingValue::Bound(_))
            | SessionChange::Unread(_)
            | SessionChange::Call(_)
            | SessionChange::Unfollowed => {
                return Err(NotReplayable);
            }
        }
        if self.can_be_sent() {
            Ok(())
        } else {
            Err(NotReplayable)
        }
    }

    /// Whether the settings can be sent to a connection. The proxy sends values in UTF-8, so under
    /// another `client_encoding` only ASCII is safe.
    fn can_be_sent(&self) -> bool {
        let is_ascii = || {
            self.application_name.is_ascii()
                && self.parameters.0.iter().all(|(_, value)| value.is_ascii())
        };
        self.get(ENCODING).is_none_or(is_utf8) || is_ascii()
    }

    /// The connection's settings after a session with these settings has run `change` on it. A
    /// RESET clears the connection's `application_name`, because it was opened without one.
    pub fn behind(&self, change: &SessionChange) -> Self {
        let resets_name = matches!(change, SessionChange::ResetAll)
            || matches!(change, SessionChange::Reset(name) if name == APPLICATION_NAME);
        if resets_name {
            self.without_name()
        } else {
            self.clone()
        }
    }

    /// These settings without `application_name`: the settings of a connection that was opened for
    /// them.
    pub fn without_name(&self) -> Self {
        Self {
            application_name: Arc::default(),
            ..self.clone()
        }
    }

    /// The connection's settings after DISCARD ALL, given the session's start-up settings.
    ///
    /// DISCARD ALL resets SESSION AUTHORIZATION. On servers without the fix for CVE-2024-10978,
    /// that also clears a role given at start-up. On other servers, setting the role again is
    /// harmless.
    pub fn discarded(&self) -> Self {
        let mut discarded = self.without_name();
        let _has_room = Arc::make_mut(&mut discarded.parameters).set(ROLE, "none");
        discarded
    }

    /// The changes, in order, that turn a connection's settings `have` into `self`.
    pub(crate) fn align<'s>(&'s self, have: &'s Self) -> Vec<ParameterChange<'s>> {
        let mut steps = if self.parameters == have.parameters {
            Vec::new()
        } else {
            self.parameters.align(&have.parameters)
        };
        if self.application_name != have.application_name {
            steps.push((APPLICATION_NAME, Some(&self.application_name)));
        }
        steps
    }
}

impl Parameters {
    /// The bytes of memory that the parameters take.
    pub fn bytes(&self) -> usize {
        let texts = self.iter().map(|(name, value)| name.len() + value.len());
        size_of_val(&self.0[..]) + texts.sum::<usize>()
    }

    /// A hash of all names and values.
    #[inline]
    pub fn hash_with(&self, seed: u64) -> u64 {
        self.iter().fold(seed, |hash, (name, value)| {
            xxh3_64_with_seed(value.as_bytes(), xxh3_64_with_seed(name.as_bytes(), hash))
        })
    }

    /// The changes, in order, that turn a connection's parameters `have` into `self`. A parameter
    /// that only `have` contains was set after the connection was opened, and is reset.
    pub(crate) fn align<'s>(&'s self, have: &'s Self) -> Vec<ParameterChange<'s>> {
        let is_reset = |name: &str, had: &str| {
            self.get(name)
                .is_none_or(|wanted| name == DATE_STYLE && wanted != had)
        };
        let gone = have
            .iter()
            .filter(|(name, had)| is_reset(name, had))
            .map(|(name, _)| (name, None));
        let new = self
            .iter()
            .filter(|(name, value)| have.get(name) != Some(value))
            .map(|(name, value)| (name, Some(value)));
        let mut steps: Vec<_> = gone.chain(new).filter(|(name, _)| *name != ROLE).collect();
        steps.sort_by_key(|(name, _)| *name != ENCODING);
        let role = self.get(ROLE);
        let had = have.get(ROLE);
        if !steps.is_empty() || role != had {
            if had.is_some() {
                steps.insert(0, (ROLE, None));
            }
            steps.extend(role.map(|role| (ROLE, Some(role))));
        }
        steps
    }

    /// The changes from `have` to `self` of only the parameters that affect literals. The server
    /// resolves names again under the `search_path` and role of each execution.
    pub fn align_literals<'s>(&'s self, have: &'s Self) -> Vec<ParameterChange<'s>> {
        self.align(have)
            .into_iter()
            .filter(|(name, _)| affects_literals(name))
            .collect()
    }

    fn set(&mut self, name: &str, value: &str) -> Result<(), NotReplayable> {
        match self
            .0
            .binary_search_by(|(known, _)| known.as_str().cmp(name))
        {
            Ok(index) => value.clone_into(&mut self.0[index].1),
            Err(_) if self.0.len() >= LIMIT => return Err(NotReplayable),
            Err(index) => self.0.insert(index, (name.to_owned(), value.to_owned())),
        }
        Ok(())
    }

    /// Copies the value of `name` from `others`, or removes `name` if `others` lacks it.
    fn set_as(&mut self, name: &str, others: &Self) {
        match others.get(name) {
            Some(value) => drop(self.set(name, value)),
            None => self.0.retain(|(known, _)| known != name),
        }
    }

    #[inline]
    fn get(&self, name: &str) -> Option<&str> {
        self.0
            .binary_search_by(|(known, _)| known.as_str().cmp(name))
            .ok()
            .map(|index| self.0[index].1.as_str())
    }

    fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0
            .iter()
            .map(|(name, value)| (name.as_str(), value.as_str()))
    }
}

/// Whether a parameter affects the meaning of literals. The empty name stands for an unknown
/// parameter.
pub fn affects_literals(name: &str) -> bool {
    matches!(
        name,
        "" | ENCODING
            | DATE_STYLE
            | "intervalstyle"
            | "timezone"
            | "timezone_abbreviations"
            | "lc_monetary"
            | "array_nulls"
            | "transform_null_equals"
            | "xmloption"
    )
}

/// Whether `change` may set a parameter that affects the meaning of literals.
pub fn changes_literals(change: &SessionChange) -> bool {
    match change {
        SessionChange::Set(name, _)
        | SessionChange::Reset(name)
        | SessionChange::Local(name)
        | SessionChange::Unread(name) => affects_literals(name),
        SessionChange::Deallocate(_) | SessionChange::DeallocateAll => false,
        SessionChange::ResetAll | SessionChange::Call(_) | SessionChange::Unfollowed => true,
    }
}

fn is_utf8(encoding: &str) -> bool {
    let plain: String = encoding
        .chars()
        .filter(char::is_ascii_alphanumeric)
        .map(|c| c.to_ascii_lowercase())
        .collect();
    matches!(plain.as_str(), "utf8" | "unicode")
}

/// Escapes an `application_name` as PostgreSQL 16 and later do. The result is ASCII, and so the
/// same in every encoding.
fn escaped_name(name: &str) -> String {
    let mut escaped = String::with_capacity(name.len());
    for byte in name.bytes() {
        match byte {
            b' '..=b'~' => escaped.push(byte.into()),
            _ => escaped += &format!("\\x{byte:02x}"),
        }
    }
    escaped
}

/// Converts an escaped name to the form of older servers, with a question mark for each escaped
/// byte.
pub(crate) fn name_before_16(escaped: &str) -> String {
    let mut pieces = escaped.split("\\x");
    let mut name = pieces.next().unwrap_or_default().to_owned();
    for piece in pieces {
        let byte = piece
            .get(..2)
            .and_then(|hex| u8::from_str_radix(hex, 16).ok());
        name.extend(match byte {
            Some(..b' ' | 0x7f..) => ["?", &piece[2..]],
            _ => ["\\x", piece],
        });
    }
    name
}

/// The statement that sets one parameter; its values are the name and the new value. `IS NULL`
/// keeps the server from sending the value back, so the answer is short whatever a client has set.
pub const SET: &[u8] = b"SELECT pg_catalog.set_config($1, $2, false) IS NULL";

/// Appends the Bind and Execute for one change. `statement` names the prepared [`SET`] and also the
/// portal.
pub fn encode_step(out: &mut Vec<u8>, statement: &[u8], (name, value): ParameterChange<'_>) {
    frontend::bind(
        out,
        statement,
        statement,
        &text_arguments(&[Some(name), value]),
    );
    frontend::execute(out, statement, 0);
}

/// The part of a Bind behind its names, for at most 255 values in text format.
pub(super) fn text_arguments(values: &[Option<&str>]) -> Vec<u8> {
    // No parameter formats (2), the count (2), each value with its length (4), no result formats (2).
    let mut rest = vec![0, 0, 0, values.len() as u8];
    for text in values {
        let length = text.map_or(-1, |text| i32::try_from(text.len()).unwrap_or(i32::MAX));
        rest.extend_from_slice(&length.to_be_bytes());
        rest.extend_from_slice(text.unwrap_or_default().as_bytes());
    }
    rest.extend_from_slice(&[0, 0]);
    rest
}

/// Appends a batch that makes all of these changes or none.
///
/// The values are bound to one constant statement, so the server never parses them as SQL. It reads
/// each value in the encoding that the earlier steps have set.
pub(crate) fn encode(out: &mut Vec<u8>, steps: &[ParameterChange<'_>]) {
    frontend::parse(out, b"", SET, b"");
    steps.iter().for_each(|step| encode_step(out, b"", *step));
    frontend::sync(out);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(pairs: &[(&str, &str)]) -> Settings {
        Settings::from_startup(
            pairs
                .iter()
                .map(|(name, value)| ((*name).into(), (*value).into()))
                .collect(),
        )
    }

    fn set(name: &str, value: &str) -> SessionChange {
        SessionChange::Set(name.into(), SettingValue::Text(value.into()))
    }

    #[test]
    fn the_last_of_equal_names_wins_and_one_is_apart() {
        let start = settings(&[
            ("b", "1"),
            ("application_name", "ü\n1"),
            ("b", "3"),
            ("a", "2"),
            ("client_encoding", "'utf-8'"),
        ]);
        assert_eq!(start.get("application_name"), Some(r"\xc3\xbc\x0a1"));
        assert_eq!(name_before_16(r"\xc3\xbc\x0a1\x41\x"), r"???1\x41\x");
        assert_eq!(
            Settings::opened_with(&start.opening()),
            settings(&[("a", "2"), ("b", "3"), ("client_encoding", "UTF8")])
        );
    }

    #[test]
    fn what_no_session_can_start_with() {
        for (name, value, refused) in [
            ("search_path", "public, PG_TEMP", true),
            ("search_path", "\"$user\", public", false),
            ("standard_conforming_strings", "Off", true),
            ("standard_conforming_strings", "on", false),
            ("session_authorization", "x", true),
            ("application_name", "pg_temp", false),
        ] {
            assert_eq!(
                settings(&[(name, value)]).unsuitable().is_some(),
                refused,
                "{name} {value}"
            );
        }
    }

    #[test]
    fn a_reset_leads_to_what_was_asked_for_at_start_up() {
        let start = settings(&[("a", "0"), ("application_name", "x"), ("role", "r")]);
        for (changes, expected) in [
            (
                &[set("a", "1"), SessionChange::Reset("a".into())][..],
                start.clone(),
            ),
            (
                &[set("b", "1"), set("role", "s"), SessionChange::ResetAll],
                settings(&[("a", "0"), ("application_name", "x"), ("role", "s")]),
            ),
            (
                &[set("role", "s"), SessionChange::Reset("role".into())],
                start.clone(),
            ),
            (
                &[
                    set("application_name", "y"),
                    SessionChange::Reset("application_name".into()),
                ],
                start.clone(),
            ),
        ] {
            let mut want = start.clone();
            changes
                .iter()
                .for_each(|change| want.apply(change, &start).unwrap());
            assert_eq!(want, expected, "{changes:?}");
        }
        assert_eq!(
            start.behind(&SessionChange::ResetAll),
            settings(&[("a", "0"), ("role", "r")])
        );
        assert_eq!(start.discarded(), settings(&[("a", "0"), ("role", "none")]));
    }

    #[test]
    fn what_no_other_connection_can_be_given() {
        let start = settings(&[("client_encoding", "SJIS")]);
        assert_eq!(
            start.clone().apply(&set("search_path", "\u{fc}"), &start),
            Err(NotReplayable)
        );
        assert_eq!(
            start.clone().apply(&SessionChange::Unfollowed, &start),
            Err(NotReplayable)
        );
        let mut full = Settings::default();
        let refused = (0..).find(|number| {
            full.apply(&set(&format!("a.x{number}"), ""), &start)
                .is_err()
        });
        assert_eq!(refused, Some(LIMIT));
    }

    #[test]
    fn only_the_difference_is_set() {
        let cases: [(&[_], &[_], &[ParameterChange<'_>]); 8] = [
            (&[], &[], &[]),
            (
                &[("a", "1"), ("role", "r")],
                &[("a", "1"), ("role", "r")],
                &[],
            ),
            (&[("a", "1")], &[], &[("a", Some("1"))]),
            (&[], &[("a.b", "1")], &[("a.b", None)]),
            (
                &[("application_name", "x")],
                &[("application_name", "y")],
                &[("application_name", Some("x"))],
            ),
            (
                &[("a", "1"), ("client_encoding", "LATIN1"), ("d", "4")],
                &[("b", "2"), ("d", "4")],
                &[
                    ("client_encoding", Some("LATIN1")),
                    ("b", None),
                    ("a", Some("1")),
                ],
            ),
            (
                &[("a", "1"), ("role", "r")],
                &[("role", "r")],
                &[("role", None), ("a", Some("1")), ("role", Some("r"))],
            ),
            (
                &[("role", "r")],
                &[("a", "1")],
                &[("a", None), ("role", Some("r"))],
            ),
        ];
        for (want, have, expected) in cases {
            assert_eq!(settings(want).align(&settings(have)), expected);
        }
    }

    #[test]
    fn values_are_parameters() {
        let mut out = Vec::new();
        encode(&mut out, &[("a", Some("\\';")), ("b", None)]);
        let bind = |rest: &[u8]| {
            let mut bind = Vec::new();
            frontend::bind(&mut bind, b"", b"", rest);
            bind
        };
        let rest = [
            bind(b"\0\0\0\x02\0\0\0\x01a\0\0\0\x03\\';\0\0"),
            bind(b"\0\0\0\x02\0\0\0\x01b\xff\xff\xff\xff\0\0"),
        ];
        assert!(
            rest.iter()
                .all(|bind| out.windows(bind.len()).any(|part| part == bind)),
            "{out:?}"
        );
    }
}
