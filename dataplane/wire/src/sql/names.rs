//! The names in a statement or in stored code, as keys that a catalog can look up.
//!
//! Every word counts as a name, because most keywords can also name a table. Different names may
//! get the same key, which only makes a statement seem to reach more than it does.

use serde::{Deserialize, Serialize};

use super::pgsql::Lexer;
use super::token::Token;
use super::values::{Kind, Value};

/// The lowest OID that PostgreSQL gives to objects of users and extensions.
pub const FIRST_USER_OID: u32 = 16384;

/// The characters of PostgreSQL's operators.
const OPERATOR: &[u8] = b"+-*/<>=~!@#%^&|`?";
/// The significant bytes of a name. PostgreSQL cuts names at 63 bytes, or up to 3 bytes earlier to
/// keep a character whole.
const SIGNIFICANT: usize = 60;
/// The most keys of one text. A text with more than half that many different names is assumed to
/// name anything.
const MAX_KEYS: usize = 8192;

/// The key of a name, whatever its case and schema. Nodes send each other keys, so all builds must
/// compute the same.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct NameKey(u32);

impl NameKey {
    /// The key of all names whose spelling depends on the character set or on quoting.
    const IRREGULAR: Self = Self(0);

    /// The key of `name`, which may contain any character.
    #[must_use]
    pub fn of(name: &[u8]) -> Self {
        // A statement doubles the quotes in a name, so its spelling would be cut at another
        // character.
        let start = &name[..name.len().min(SIGNIFICANT)];
        if start.iter().any(|byte| matches!(byte, b'"' | b'`')) {
            Self::IRREGULAR
        } else {
            Self::of_word(name)
        }
    }

    /// The key of a PostgreSQL type or relation that is given by its OID.
    #[must_use]
    pub fn of_oid(oid: u32) -> Self {
        Self(!oid)
    }

    /// The key of a PostgreSQL operator, which depends on its last three characters.
    #[must_use]
    pub fn of_operator(symbol: &[u8]) -> Self {
        let end = &symbol[symbol.len().saturating_sub(3)..];
        Self(end.iter().fold(0, |key, byte| key << 8 | u32::from(*byte)))
    }

    /// FNV-1a, ignoring the bit that separates the cases of a letter.
    #[inline]
    fn of_word(word: &[u8]) -> Self {
        let mut hash = 0x811c_9dc5_u32;
        let mut bits = 0;
        for byte in &word[..word.len().min(SIGNIFICANT)] {
            hash = (hash ^ u32::from(byte | 0x20)).wrapping_mul(0x0100_0193);
            bits |= byte;
        }
        if bits.is_ascii() {
            Self(hash)
        } else {
            Self::IRREGULAR
        }
    }
}

/// The names in a text.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Names {
    keys: Vec<NameKey>,
    is_open: bool,
    /// The last tokens, as far as they are characters of operators; otherwise 0.
    #[serde(skip)]
    symbols: [u8; 3],
}

impl Names {
    /// The keys of the names, possibly with repeats; `None` if the text may use any name.
    #[must_use]
    pub fn keys(&self) -> Option<&[NameKey]> {
        (!self.is_open).then_some(&self.keys)
    }

    /// Adds a name.
    pub fn add(&mut self, name: &[u8]) {
        self.push(NameKey::of(name));
    }

    /// Adds the OID of a PostgreSQL type or relation.
    pub fn add_oid(&mut self, oid: u32) {
        self.push(NameKey::of_oid(oid));
    }

    /// Adds the names of `other`, and removes repeats.
    pub fn merge(&mut self, other: &Self) {
        self.is_open |= other.is_open;
        other.keys.iter().for_each(|key| self.push(*key));
        self.compact();
    }

    /// Notes that the text may use names that it does not show.
    pub fn open(&mut self) {
        self.is_open = true;
    }

    /// Adds the token if it is a name.
    #[inline]
    pub(super) fn add_token(&mut self, token: Token<'_>) {
        match token {
            Token::Word(_, word) => self.push(NameKey::of_word(word)),
            Token::Quoted(name) => self.add(name),
            _ => {}
        }
    }

    /// Like [`Self::add_token`], and adds each operator that may end with the token.
    #[inline]
    pub(super) fn add_pgsql_token(&mut self, token: Token<'_>) {
        match token {
            Token::Symbol(byte) if OPERATOR.contains(&byte) => {
                let symbols = [self.symbols[1], self.symbols[2], byte];
                self.symbols = symbols;
                for start in (0..symbols.len()).filter(|start| symbols[*start] != 0) {
                    self.push(NameKey::of_operator(&symbols[start..]));
                }
            }
            _ => {
                self.symbols = [0; 3];
                self.add_token(token);
            }
        }
    }

    /// Like [`Self::add_token`] for each token of a value.
    #[inline]
    pub(super) fn add_value(&mut self, value: &Value) {
        if value.kind == Kind::Null {
            self.push(NameKey::of_word(b"NULL"));
        }
    }

    /// Like [`Self::add_pgsql_token`] for each token of a value.
    #[inline]
    pub(super) fn add_pgsql_value(&mut self, value: &Value) {
        self.add_value(value);
        if value.is_negative {
            self.push(NameKey::of_operator(b"-"));
        }
    }

    /// Adds the names in a PostgreSQL string that is, or may become part of, a statement.
    pub(super) fn add_pgsql_string(&mut self, text: &[u8]) {
        let mut lexer = Lexer::new(text, false);
        loop {
            match lexer.next() {
                Token::End => break,
                token => self.add_token(token),
            }
        }
        // The string may begin or end between quotes, which misleads the lexer.
        let is_gap = |byte: &u8| byte.is_ascii() && !byte.is_ascii_alphanumeric() && *byte != b'_';
        for word in text.split(is_gap).filter(|word| !word.is_empty()) {
            self.push(NameKey::of_word(word));
        }
        for byte in text {
            self.add_pgsql_token(Token::Symbol(*byte));
        }
        self.is_open |= lexer.has_escaped_names();
    }

    #[inline]
    fn push(&mut self, key: NameKey) {
        if self.keys.len() == MAX_KEYS {
            self.make_room();
        }
        self.keys.push(key);
    }

    #[cold]
    fn make_room(&mut self) {
        self.compact();
        if self.keys.len() > MAX_KEYS / 2 {
            self.keys.clear();
            self.is_open = true;
        }
    }

    /// Removes duplicate keys.
    pub(super) fn compact(&mut self) {
        self.keys.sort_unstable();
        self.keys.dedup();
    }

    pub(super) fn clear(&mut self) {
        self.keys.clear();
        (self.is_open, self.symbols) = (false, [0; 3]);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sql::{
        ScanOptions, StatementFacts, read_mysql_code, read_pgsql_code, scan_mysql, scan_pgsql,
    };

    fn mysql(sql: &str) -> Names {
        let mut facts = StatementFacts::new();
        scan_mysql(sql.as_bytes(), &ScanOptions::MYSQL, &mut facts);
        facts.names
    }

    fn pgsql(sql: &str) -> Names {
        let mut facts = StatementFacts::new();
        scan_pgsql(sql.as_bytes(), &ScanOptions::PGSQL, &mut facts);
        facts.names
    }

    fn may_name(names: &Names, name: &str) -> bool {
        let key = NameKey::of(name.as_bytes());
        names.keys().is_none_or(|keys| keys.contains(&key))
    }

    #[test]
    fn every_spelling_of_a_name_is_found() {
        let long = "t".repeat(63);
        for (names, name) in [
            (pgsql("DELETE FROM app . SHOPS"), "shops"),
            (pgsql("SELECT 1; TABLE \"My Shops\""), "My Shops"),
            (pgsql("TABLE \"a\"\"b\""), "a\"b"),
            (pgsql("TABLE comment"), "comment"),
            (pgsql("TABLE läden"), "LÄDEN"),
            (pgsql(&format!("TABLE {long}_cut_off")), &long),
            (pgsql("TABLE U&\"sh\\006fps\""), "shops"),
            (pgsql("EXECUTE made_earlier"), "shops"),
            (pgsql("DO $$ BEGIN DELETE FROM shops; END $$"), "shops"),
            (pgsql("DO 'BEGIN PERFORM ''''; TABLE shops; END'"), "shops"),
            (pgsql("DO E'BEGIN DELETE FROM sh\\x6fps; END'"), "shops"),
            (
                pgsql("DO $$ BEGIN EXECUTE format('TABLE %I', t); END $$"),
                "shops",
            ),
            (mysql("DELETE FROM app.`Shops`"), "shops"),
            (mysql("DELETE FROM \"shops\""), "shops"),
            (mysql("/*! DELETE FROM shops */"), "shops"),
            (mysql("/*!80000 SELECT 1 */"), "shops"),
            (mysql("EXECUTE IMMEDIATE @q"), "shops"),
            (
                read_mysql_code(b"DELETE FROM shops", "", &[]).names,
                "shops",
            ),
            (
                read_pgsql_code(b"BEGIN EXECUTE 'TABLE shops'; END").names,
                "shops",
            ),
            (
                read_pgsql_code(b"EXECUTE format('TABLE %I', t)").names,
                "shops",
            ),
        ] {
            assert!(may_name(&names, name), "{name}: {names:?}");
        }
    }

    #[test]
    fn values_and_comments_are_no_names() {
        let rows = vec!["(NULL, now())"; MAX_KEYS].join(",");
        for names in [
            pgsql("INSERT INTO shops_seen VALUES ('shops') -- shops"),
            pgsql(&format!("INSERT INTO t VALUES {rows}")),
            mysql("INSERT INTO t VALUES ('shops', 'ü') /* shops */"),
            read_pgsql_code(b"BEGIN RAISE 'no shops: %I', 1; END").names,
        ] {
            assert!(!may_name(&names, "shops") && !may_name(&names, "läden"));
        }
    }

    #[test]
    fn a_text_with_too_many_names_may_name_anything() {
        let columns: Vec<_> = (0..=MAX_KEYS).map(|number| format!("c{number}")).collect();
        assert_eq!(pgsql(&format!("SELECT {}", columns.join(","))).keys(), None);
    }
}
