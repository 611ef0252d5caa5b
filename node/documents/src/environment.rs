//! `${NAME}` in a password stands for a variable of the environment, so that secrets can stay out of a
//! file. The program that reads the file fills in the values. A node refuses what is left, because it
//! would take that text for the password.

use std::ops::Range;

use quorumsql_store::tables::Schema;

use crate::stored::Secret;
use crate::{Document, DocumentError};

impl Document {
    /// Replaces each `${NAME}` in a password by `lookup(NAME)`. Returns whether there was any.
    ///
    /// # Errors
    /// A name has no value, or an empty one, with which anybody could log in.
    pub fn fill_in(
        &mut self,
        lookup: impl Fn(&str) -> Option<String>,
    ) -> Result<bool, DocumentError> {
        let mut has_any = false;
        for secret in self.secrets().into_iter().filter(takes_names) {
            let mut from = 0;
            while let Some(place) = placeholder(secret.value, from) {
                let name = &secret.value[place.start + 2..place.end - 1];
                let is_name = |sign: char| sign.is_ascii_alphanumeric() || sign == '_';
                if !name.chars().all(is_name) {
                    return Err(refusal(&secret, "only the form ${NAME} is replaced"));
                }
                let Some(value) = lookup(name).filter(|value| !value.is_empty()) else {
                    let why = format!("the environment variable {name} is not set");
                    return Err(refusal(&secret, &why));
                };
                from = place.start + value.len();
                secret.value.replace_range(place, &value);
                has_any = true;
            }
        }
        Ok(has_any)
    }

    /// Refuses a document in which a password still has a `${NAME}`.
    ///
    /// # Errors
    /// The first such password.
    pub fn check_filled_in(&mut self) -> Result<(), DocumentError> {
        const WHY: &str = "only `quorumsql run FILE` and `ctl` replace ${NAME}; set a password \
            that really has this form with SQL";
        let mut secrets = self.secrets().into_iter().filter(takes_names);
        match secrets.find(|secret| placeholder(secret.value, 0).is_some()) {
            Some(secret) => Err(refusal(&secret, WHY)),
            None => Ok(()),
        }
    }
}

/// The arguments of programs may be meant for a shell.
fn takes_names(secret: &Secret<'_>) -> bool {
    secret.owner != "scheduler" && secret.column != "attributes"
}

/// The place of the first `${…}` after `from` that begins like a name.
fn placeholder(text: &str, from: usize) -> Option<Range<usize>> {
    text[from..].match_indices("${").find_map(|(at, _)| {
        let start = from + at;
        let inner = &text[start + 2..];
        let is_named = inner.starts_with(|sign: char| sign.is_ascii_alphabetic() || sign == '_');
        let length = inner.find('}').filter(|_| is_named)?;
        Some(start..start + length + 3)
    })
}

fn refusal(secret: &Secret<'_>, why: &str) -> DocumentError {
    match Schema::newest().table(secret.owner).zip(secret.row) {
        Some((table, number)) => DocumentError::Row {
            table: table.name,
            number,
            problem: format!("{}: {why}", secret.column),
        },
        None => DocumentError::refused(secret.owner, format!("{}: {why}", secret.owner)),
    }
}

#[cfg(test)]
mod tests {
    use crate::yaml;

    #[test]
    fn a_name_is_filled_in_or_refused_and_never_becomes_the_password() {
        let lookup = |name: &str| match name {
            "PW" => Some("s3cret".to_owned()),
            "EMPTY" => Some(String::new()),
            _ => None,
        };
        for (given, expected) in [
            ("${PW}", Ok("s3cret")),
            ("a${PW}:${PW}", Ok("as3cret:s3cret")),
            ("$A$005${ $PW ${1}", Ok("$A$005${ $PW ${1}")),
            ("${OTHER}", Err("OTHER is not set")),
            ("${EMPTY}", Err("EMPTY is not set")),
            ("${PW:-x}", Err("only the form")),
        ] {
            let text = format!("pgsql_users: [{{username: a, password: '{given}'}}]");
            let mut document = yaml::parse(&text).unwrap();
            let has_name = expected != Ok(given);
            assert_eq!(document.check_filled_in().is_err(), has_name, "{given}");
            match (document.fill_in(lookup), expected) {
                (Ok(_), Ok(password)) => {
                    let row = &document.tables["pgsql_users"][0];
                    assert_eq!(row["password"].as_deref(), Some(password));
                }
                (Err(error), Err(part)) => assert!(error.to_string().contains(part), "{error}"),
                (outcome, _) => panic!("{given}: {outcome:?}"),
            }
        }
    }
}
