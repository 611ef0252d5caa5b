//! The user attribute `password_ref`.

use quorumsql_config::{ANY_NAME, PasswordRef};
use quorumsql_store::command::TableRows;
use serde_json::Value;

use crate::row::{Row, each};

pub(crate) const ATTRIBUTE: &str = "password_ref";

/// Reads the `password_ref` of a row of `*_users`. A malformed reference makes the row invalid, so
/// that the row cannot be mistaken for a user without a password.
pub(crate) fn reference_of(row: &Row<'_>) -> Result<Option<PasswordRef>, String> {
    let error = |why: &str| row.error("attributes", &format!("has a {ATTRIBUTE}, {why}"));
    let text = row.text("attributes")?;
    let attributes = match serde_json::from_str(&text) {
        Ok(Value::Object(attributes)) => attributes,
        _ if text.contains(ATTRIBUTE) => return Err(error("but is no JSON object")),
        _ => return Ok(None),
    };
    let Some(value) = attributes.get(ATTRIBUTE) else {
        return Ok(None);
    };
    let reference: PasswordRef = (value.as_str().unwrap_or_default().parse())
        .map_err(|malformed| error(&format!("which {malformed}")))?;
    if row
        .optional_text("password")?
        .is_some_and(|it| !it.is_empty())
    {
        return Err(error("so password must be NULL"));
    }
    if attributes.contains_key("additional_password") {
        return Err(error("so it cannot have an additional_password"));
    }
    Ok(Some(reference))
}

/// Refuses a LOAD with a malformed reference, even in an inactive row. Warns of references with
/// which no client can log in.
pub(crate) fn check(table: &TableRows) -> Result<Vec<String>, String> {
    let warnings = each(table, |row| {
        let text = match reference_of(&row)? {
            Some(_) if row.text("username")? == ANY_NAME => {
                "has a password_ref, which has no effect: servers check the passwords of these users"
            }
            Some(reference) if reference.program().is_some() && row.flag("frontend")? => {
                "names a program, which serves only logins to servers, so no client can log in as \
                 this user; set frontend = 0, and name the row as a backend_user"
            }
            _ => return Ok(None),
        };
        Ok(Some(row.error("attributes", text)))
    })?;
    Ok(warnings.into_iter().flatten().collect())
}
