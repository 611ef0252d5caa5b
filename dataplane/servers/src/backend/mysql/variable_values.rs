//! Reads a connection's user variables, so that another connection can get the same.
//!
//! A variable is an integer, a decimal, a double, a string or NULL ("User-Defined Variables" in MySQL's
//! manual). MariaDB also keeps the type of a geometry, which no literal has.

use std::collections::BTreeSet;

use data_encoding::HEXLOWER;
use quorumsql_wire::mysql::column::{flag, kind};
use quorumsql_wire::sql::{TextRisk, UserAssignment, UserLiteral, user_variable_name};

use super::call::{BrokenBackend, TypedValue};
use super::user_variables::{MAX_BYTES, MAX_VARIABLES};
use super::{Backend, Product};

/// The most bytes of values that are read. Their hexadecimal literals are twice as long.
const MAX_VALUES: usize = MAX_BYTES / 2;

/// The server's answer about user variables.
#[derive(Debug)]
pub enum VariableValues {
    /// These assignments restore the variables exactly.
    Read(Vec<UserAssignment>),
    /// A variable is too large, cannot be restored exactly, or has a text that pins.
    Bound,
    /// The server does not list the variables to this account.
    Unlisted,
}

impl Backend {
    /// Reads the variables `names`. After dynamic SQL, pass the `pinning_risk` of its texts: all
    /// variables are then read, and one that has such a text is [`VariableValues::Bound`].
    pub async fn read_variables(
        &mut self,
        names: &BTreeSet<Box<str>>,
        pinning_risk: Option<TextRisk>,
    ) -> Result<VariableValues, BrokenBackend> {
        let mut names = names.clone();
        if pinning_risk.is_some() {
            let Some(listed) = self.list_variables().await? else {
                return Ok(VariableValues::Unlisted);
            };
            let plain = |name: String| user_variable_name(format!("@{name}").as_bytes());
            let Some(listed) = listed.into_iter().map(plain).collect::<Option<Vec<_>>>() else {
                return Ok(VariableValues::Bound);
            };
            names.extend(listed);
        }
        if names.len() > MAX_VARIABLES {
            return Ok(VariableValues::Bound);
        }
        let assignments = self.read_values(&names, pinning_risk).await?;
        let known = &self.state.settings.user_variables;
        let assignments = assignments.filter(|assignments| known.has_room_for(assignments));
        Ok(assignments.map_or(VariableValues::Bound, VariableValues::Read))
    }

    /// The names of the connection's variables, up to one more than can follow a session.
    async fn list_variables(&mut self) -> Result<Option<Vec<String>>, BrokenBackend> {
        let source = match self.state.product {
            Product::Mariadb => "information_schema.USER_VARIABLES",
            // A thread that is not instrumented has no id and no rows, so it gets an invalid name.
            Product::Mysql => {
                "performance_schema.user_variables_by_thread \
                 WHERE THREAD_ID = PS_CURRENT_THREAD_ID() \
                 UNION ALL SELECT NULL FROM DUAL WHERE PS_CURRENT_THREAD_ID() IS NULL"
            }
        };
        let limit = MAX_VARIABLES + 1;
        let sql = format!("SELECT CAST(VARIABLE_NAME AS BINARY) FROM {source} LIMIT {limit}");
        let name = |row: Vec<Option<String>>| row.into_iter().flatten().collect();
        let rows = self.select_all(&sql).await?;
        Ok(rows.map(|rows| rows.into_iter().map(name).collect()))
    }

    async fn read_values(
        &mut self,
        names: &BTreeSet<Box<str>>,
        pinning_risk: Option<TextRisk>,
    ) -> Result<Option<Vec<UserAssignment>>, BrokenBackend> {
        if names.is_empty() {
            return Ok(Some(Vec::new()));
        }
        let row = self.select_typed_row(&query_for(names)).await?;
        let (columns, _) = row.as_chunks();
        if columns.len() != names.len() {
            return Ok(None);
        }
        let mut assignments = Vec::new();
        let mut conditions = Vec::new();
        for (name, columns) in names.iter().zip(columns) {
            let Some(value) = Value::of(columns) else {
                return Ok(None);
            };
            let has_risk = |risk| value.bytes.is_some_and(|it| TextRisk::of_value(it) >= risk);
            if pinning_risk.is_some_and(has_risk) {
                return Ok(None);
            }
            let is_followed = (self.state.settings.user_variables.names()).any(|it| *it == **name);
            if value.is_unset() && !is_followed {
                continue;
            }
            let literal = value.literal();
            conditions.extend(value.condition(name, &literal));
            let assignment = |value| UserAssignment {
                name: name.clone(),
                value,
            };
            // A variable that is set to NULL keeps the type of its last value.
            assignments.push(assignment(Some(UserLiteral::shown(
                &literal,
                &value.type_name(),
            ))));
            assignments.extend(value.bytes.is_none().then(|| assignment(None)));
        }
        Ok(self.all_hold(&conditions).await?.then_some(assignments))
    }

    async fn all_hold(&mut self, conditions: &[String]) -> Result<bool, BrokenBackend> {
        if conditions.is_empty() {
            return Ok(true);
        }
        let sql = format!(
            "SELECT 1 FROM DUAL WHERE {} LIMIT 1",
            conditions.join(" AND ")
        );
        Ok(!self.select_row(&sql).await?.is_empty())
    }
}

/// A query with four columns for each variable, and without a row if the values are too large. The
/// casts make the values independent of `character_set_results`.
fn query_for(names: &BTreeSet<Box<str>>) -> String {
    let columns = names.iter().map(|name| {
        format!(
            "@{name} AS c, CAST(@{name} AS BINARY) AS c, CAST(CHARSET(@{name}) AS BINARY) AS c, \
             CAST(COLLATION(@{name}) AS BINARY) AS c"
        )
    });
    let sizes = (names.iter()).map(|name| format!("IFNULL(OCTET_LENGTH(@{name}), 0)"));
    format!(
        "SELECT {} FROM DUAL WHERE {} <= {MAX_VALUES} LIMIT 1",
        Vec::from_iter(columns).join(", "),
        Vec::from_iter(sizes).join(" + ")
    )
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Type<'a> {
    Signed,
    Unsigned,
    Decimal,
    Double,
    Binary,
    Text {
        charset: &'a str,
        collation: &'a str,
    },
}

/// A variable as the server shows it.
struct Value<'a> {
    of_type: Type<'a>,
    /// A string's bytes or a number's digits; `None` for NULL.
    bytes: Option<&'a [u8]>,
}

impl<'a> Value<'a> {
    /// Reads the columns of [`query_for`]; `None` if no literal has the value's type.
    fn of([typed, value, charset, collation]: &'a [TypedValue; 4]) -> Option<Self> {
        let word = |name: &'a TypedValue| {
            let name = str::from_utf8(name.bytes.as_deref()?).ok()?;
            let is_letter = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'_';
            name.bytes().all(is_letter).then_some(name)
        };
        let bytes = value.bytes.as_deref();
        let is_number =
            (bytes.unwrap_or_default().iter()).all(|byte| b"0123456789.e+-".contains(byte));
        let of_type = match typed.code {
            kind::TINY_BLOB..=kind::VAR_STRING => match word(charset)? {
                "binary" => Type::Binary,
                charset => Type::Text {
                    charset,
                    collation: word(collation)?,
                },
            },
            _ if !is_number => return None,
            kind::LONGLONG if typed.flags & flag::UNSIGNED != 0 => Type::Unsigned,
            kind::LONGLONG => Type::Signed,
            kind::NEWDECIMAL => Type::Decimal,
            kind::DOUBLE => Type::Double,
            _ => return None,
        };
        Some(Self { of_type, bytes })
    }

    /// Whether the variable reads like one that was never set.
    fn is_unset(&self) -> bool {
        self.of_type == Type::Binary && self.bytes.is_none()
    }

    /// The value as an expression that means the same under all settings. For NULL, that is some
    /// value of the type.
    fn literal(&self) -> String {
        let digits = || String::from_utf8_lossy(self.bytes.unwrap_or(b"0"));
        let hex = || HEXLOWER.encode(self.bytes.unwrap_or_default());
        match self.of_type {
            Type::Unsigned => format!("CAST({} AS UNSIGNED)", digits()),
            Type::Decimal if !digits().contains('.') => format!("{}.", digits()),
            Type::Double if !digits().contains('e') => format!("{}e0", digits()),
            Type::Signed | Type::Decimal | Type::Double => digits().into_owned(),
            Type::Binary => format!("_binary x'{}'", hex()),
            Type::Text { charset, collation } => {
                format!("_{charset} x'{}' COLLATE {collation}", hex())
            }
        }
    }

    /// See [`UserLiteral::type_name`].
    fn type_name(&self) -> String {
        match self.of_type {
            Type::Signed => "bigint".into(),
            Type::Unsigned => "bigint unsigned".into(),
            Type::Decimal => "decimal".into(),
            Type::Double => "double".into(),
            Type::Binary => "_binary".into(),
            Type::Text { charset, collation } => format!("_{charset} COLLATE {collation}"),
        }
    }

    /// The condition that `literal` has the value of the variable `name`, if that is in doubt. A
    /// server may show fewer digits than it keeps, and refuses a literal with an invalid character.
    fn condition(&self, name: &str, literal: &str) -> Option<String> {
        let has_same_bytes = format!("CAST(@{name} AS BINARY) = CAST({literal} AS BINARY)");
        match (self.of_type, self.bytes?) {
            (Type::Decimal | Type::Double, _) => {
                Some(format!("@{name} = {literal} AND {has_same_bytes}"))
            }
            (Type::Text { .. }, bytes) if !bytes.is_ascii() => Some(has_same_bytes),
            _ => None,
        }
    }
}
