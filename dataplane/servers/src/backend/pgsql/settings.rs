//! Settings of sessions and of server connections.
//!
//! What a client gives at start-up, its server connections are opened with, and it is part of the pool key: so the server itself knows what RESET
//! leads to. What the client sets later is aligned: before it uses a connection, that is given the difference between what it has and what the
//! client wants. Equal parameters are kept once per worker, so that on the usual path two pointers are compared.

use std::sync::Arc;

use quorumsql_config::intern::Interner;
use quorumsql_wire::pgsql::frontend;
use quorumsql_wire::sql::{SessionChange, SettingValue};

/// The parameter that tells clients of one application apart: they make it up of host and process, and it means nothing to a statement. So it is
/// aligned, though it comes at start-up, and apart from all others.
pub const APPLICATION_NAME: &str = "application_name";
/// The parameter of which a value may name one half (`ISO`, `DMY`), and leaves the other as it was.
pub const DATE_STYLE: &str = "datestyle";
/// Parameters that one client may have; start-up packets are bounded by their length.
const LIMIT: usize = 256;
/// The parameter that decides what may be set, and so is set last and reset first.
const ROLE: &str = "role";
/// The parameter that decides how the values behind it are read.
const ENCODING: &str = "client_encoding";

/// What a session wants, or a connection has.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct Settings {
    parameters: Arc<Parameters>,
    application_name: Arc<str>,
}

/// Parameters by name: names in lower case, sorted, each once.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct Parameters(Vec<(String, String)>);

/// A parameter and its new value; `None` = what the connection was opened with.
pub(crate) type ParameterChange<'s> = (&'s str, Option<&'s str>);

/// A change that no other connection can be given: the session must keep its own.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct NotFollowed;

impl Settings {
    /// Those of a start-up packet; of equal names the last one counts.
    pub fn from_startup(mut parameters: Vec<(String, String)>) -> Self {
        parameters.reverse();
        parameters.sort_by(|(one, _), (other, _)| one.cmp(other));
        parameters.dedup_by(|(later, _), (first, _)| later == first);
        let mut application_name = Arc::default();
        parameters.retain_mut(|(name, value)| {
            match name.as_str() {
                APPLICATION_NAME => application_name = escaped_name(value).into(),
                // Spelled in many ways, of which each would have its own connections.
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

    /// Those with which a server connection was opened.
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

    /// Those with which a server connection is opened.
    pub fn opening(&self) -> Vec<(String, String)> {
        self.parameters.0.clone()
    }

    /// The same with the parameters that others have, too.
    pub fn shared(self, known: &mut Interner<Parameters>) -> Self {
        Self {
            parameters: known.intern(Arc::unwrap_or_clone(self.parameters)),
            ..self
        }
    }

    /// All that means something to the text of a statement: an application's own, which have a dot in their names, do not.
    pub fn of_texts(&self) -> Arc<Parameters> {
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

    /// The names of its parameters.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.parameters.iter().map(|(name, _)| name)
    }

    /// Whether the literals of a text mean what they do under `others`.
    #[inline]
    pub fn reads_literals_as(&self, others: &Arc<Parameters>) -> bool {
        let of_literals = |(name, _): &(&str, &str)| means_literals(name);
        Arc::ptr_eq(&self.parameters, others)
            || self
                .parameters
                .iter()
                .filter(of_literals)
                .eq(others.iter().filter(of_literals))
    }

    /// The value of `name`, if it is not the server's own.
    pub fn get(&self, name: &str) -> Option<&str> {
        if name == APPLICATION_NAME {
            Some(&self.application_name)
        } else {
            self.parameters.get(name)
        }
    }

    /// Why no client can start with these: what they make of the session is not told by its statements.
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

    /// A statement of a session that began with `start` has changed them.
    ///
    /// # Errors
    /// What it did cannot be followed.
    pub fn apply(&mut self, change: &SessionChange, start: &Self) -> Result<(), NotFollowed> {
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
                return Err(NotFollowed);
            }
        }
        if self.can_be_said() {
            Ok(())
        } else {
            Err(NotFollowed)
        }
    }

    /// Whether a connection can be told of them: what we say is UTF-8, which is another text in another `client_encoding`.
    fn can_be_said(&self) -> bool {
        let is_ascii = || {
            self.application_name.is_ascii()
                && self.parameters.0.iter().all(|(_, value)| value.is_ascii())
        };
        self.get(ENCODING).is_none_or(is_utf8) || is_ascii()
    }

    /// What a connection has on which a session that wants these has just made `change`: RESET has led it back to what it was opened with.
    pub fn behind(&self, change: &SessionChange) -> Self {
        let resets_name = matches!(change, SessionChange::ResetAll)
            || matches!(change, SessionChange::Reset(name) if name == APPLICATION_NAME);
        if resets_name {
            self.without_name()
        } else {
            self.clone()
        }
    }

    /// What a connection has that was opened for a session which began with these.
    pub fn without_name(&self) -> Self {
        Self {
            application_name: Arc::default(),
            ..self.clone()
        }
    }

    /// The same behind DISCARD ALL, which ends SESSION AUTHORIZATION. That leaves no role, whatever the session began with, on servers older than the
    /// repair of CVE-2024-10978; on others it does no harm to set it once more.
    pub fn discarded(&self) -> Self {
        let mut discarded = self.without_name();
        let _has_room = Arc::make_mut(&mut discarded.parameters).set(ROLE, "none");
        discarded
    }

    /// What turns a connection that has `have` into one that has `self`, in order; empty = nothing to do.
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
    /// What turns a connection that has `have` into one that has `self`, in order. What only `have` has was set since the connection was opened.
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
        let (role, had) = (self.get(ROLE), have.get(ROLE));
        if !steps.is_empty() || role != had {
            if had.is_some() {
                steps.insert(0, (ROLE, None));
            }
            steps.extend(role.map(|role| (ROLE, Some(role))));
        }
        steps
    }

    /// The same of those that decide what the literals of a text mean. Names are resolved anew under the `search_path` and role of each execution.
    pub fn align_literals<'s>(&'s self, have: &'s Self) -> Vec<ParameterChange<'s>> {
        self.align(have)
            .into_iter()
            .filter(|(name, _)| means_literals(name))
            .collect()
    }

    fn set(&mut self, name: &str, value: &str) -> Result<(), NotFollowed> {
        match self
            .0
            .binary_search_by(|(known, _)| known.as_str().cmp(name))
        {
            Ok(index) => value.clone_into(&mut self.0[index].1),
            Err(_) if self.0.len() >= LIMIT => return Err(NotFollowed),
            Err(index) => self.0.insert(index, (name.to_owned(), value.to_owned())),
        }
        Ok(())
    }

    /// Notes the value that `others` have, or that there is none.
    fn set_as(&mut self, name: &str, others: &Self) {
        match others.get(name) {
            Some(value) => drop(self.set(name, value)),
            None => self.0.retain(|(known, _)| known != name),
        }
    }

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

/// Whether a parameter decides what the literals of a text mean; empty = it is not known which it is.
pub fn means_literals(name: &str) -> bool {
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

/// Whether a change may be of such a parameter.
pub fn changes_literals(change: &SessionChange) -> bool {
    match change {
        SessionChange::Set(name, _)
        | SessionChange::Reset(name)
        | SessionChange::Local(name)
        | SessionChange::Unread(name) => means_literals(name),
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

/// An `application_name` as PostgreSQL 16 and later clean it, which have it in no encoding.
fn escaped_name(name: &str) -> String {
    let clean = |byte: u8| match byte {
        b' '..=b'~' => char::from(byte).to_string(),
        _ => format!("\\x{byte:02x}"),
    };
    name.bytes().map(clean).collect()
}

/// The same name as older servers clean it: with a question mark for each escaped byte.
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

/// What takes a step, by its values.
pub const SET: &[u8] = b"SELECT pg_catalog.set_config($1, $2, false)";

/// Appends what takes a step by the statement of this name, which is [`SET`], in a portal of the same name.
pub fn encode_step(out: &mut Vec<u8>, statement: &[u8], (name, value): ParameterChange<'_>) {
    // No formats (2), two values (2), each with its length (4), no formats of results (2).
    let mut rest = vec![0, 0, 0, 2];
    for text in [Some(name), value] {
        let length = text.map_or(-1, |text| i32::try_from(text.len()).unwrap_or(i32::MAX));
        rest.extend_from_slice(&length.to_be_bytes());
        rest.extend_from_slice(text.unwrap_or_default().as_bytes());
    }
    rest.extend_from_slice(&[0, 0]);
    frontend::bind(out, statement, statement, &rest);
    frontend::execute(out, statement, 0);
}

/// Appends what takes these steps, all or none: the values are parameters of one constant statement, so that none of them is ever read as SQL. Each
/// is read in the encoding that the ones before it have set.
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
            Err(NotFollowed)
        );
        assert_eq!(
            start.clone().apply(&SessionChange::Unfollowed, &start),
            Err(NotFollowed)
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
