//! Finds the protections that a LOAD takes from users. `SET attributes = '{…}'` and `REPLACE` drop
//! whatever they do not name, which is rarely meant.

use std::collections::HashMap;

use quorumsql_config::ANY_NAME;
use quorumsql_store::command::TableRows;

use crate::passwords::ATTRIBUTE;
use crate::row::{Row, attributes_of, each};

/// The most users that one LOAD warns of by name.
const MAX_WARNINGS: usize = 20;
const ONE_KEY: &str =
    "change one attribute with json_set(coalesce(nullif(attributes, ''), '{}'), '$.key', value)";

/// How a client proves who it is.
#[derive(Clone, Copy, PartialEq)]
enum Proof {
    Reference,
    Certificate,
    AnyCertificate,
    Password,
}

impl Proof {
    fn is_password(self) -> bool {
        matches!(self, Self::Reference | Self::Password)
    }

    /// The column or attribute that asks for this proof.
    fn name(self) -> &'static str {
        match self {
            Self::Reference => ATTRIBUTE,
            Self::Certificate => "spiffe_id",
            Self::AnyCertificate => "require_x509",
            Self::Password => "password",
        }
    }
}

/// What a row demands of its clients, by the names of columns and attributes.
struct Protections {
    proofs: Vec<Proof>,
    restrictions: Vec<&'static str>,
}

impl Protections {
    /// Tolerates invalid rows, which an older build may have loaded.
    fn of(row: &Row<'_>) -> Self {
        let attributes = attributes_of(row).unwrap_or_default();
        let key = |name: &'static str| attributes.get(name).map(|_| name);
        let flag = |name: &'static str| (row.flag(name) == Ok(true)).then_some(name);
        let has_password = row.text("password").is_ok_and(|it| !it.is_empty());
        let forbids_hints = attributes
            .get("hints")
            .is_some_and(|it| it != true && it != 1);
        let by_key = |proof: Proof| key(proof.name()).map(|_| proof);
        let requires_x509 = attributes["require_x509"] == true;
        let proofs = [
            by_key(Proof::Reference),
            by_key(Proof::Certificate),
            has_password.then_some(Proof::Password),
            requires_x509.then_some(Proof::AnyCertificate),
        ];
        let restrictions = [
            key("allowed_networks"),
            requires_x509.then_some("require_x509"),
            key("spiffe_id"),
            key("hba"),
            key("backend_user"),
            flag("use_ssl"),
            flag("schema_locked"),
            forbids_hints.then_some("its ban on hints"),
        ];
        Self {
            proofs: proofs.into_iter().flatten().collect(),
            restrictions: restrictions.into_iter().flatten().collect(),
        }
    }
}

/// A name can have one row for clients and one for servers.
fn identity(row: &Row<'_>) -> (String, bool) {
    (
        row.text("username").unwrap_or_default(),
        row.flag("frontend") == Ok(true),
    )
}

/// Refuses to drop an attribute that is a user's last proof, and warns of other losses. Inactive
/// rows count too, because the LOAD that activates one shows no loss.
pub(crate) fn check(
    before: &TableRows,
    after: &TableRows,
    is_forced: bool,
) -> Result<Vec<String>, String> {
    let former = each(before, |row| Ok((identity(&row), Protections::of(&row))))?;
    let former: HashMap<_, _> = former.into_iter().collect();
    let mut warnings = Vec::new();
    each(after, |row| {
        let (name, is_frontend) = identity(&row);
        let new = Protections::of(&row);
        let find = |is_frontend| former.get(&(name.clone(), is_frontend));
        // A new row for servers takes nothing from the row for clients.
        let Some(old) = find(is_frontend).or_else(|| find(false)) else {
            return Ok(());
        };
        // Servers check the passwords of the users of `*`.
        if let Some(proof) = old.proofs.first()
            && new.proofs.is_empty()
            && name != ANY_NAME
        {
            let text = row.error(
                "loses",
                &format!(
                    "its {}, which leaves neither a password nor a certificate to prove",
                    proof.name()
                ),
            );
            if *proof != Proof::Password && !is_forced {
                return Err(format!(
                    "{text}; {ONE_KEY}, or {}",
                    crate::CONFIRM_WITH_FORCE
                ));
            }
            warnings.push(text);
        }
        let mut lost = old.restrictions.clone();
        lost.retain(|it| !new.restrictions.contains(it));
        if !new.proofs.is_empty() && !new.proofs.iter().any(|proof| proof.is_password()) {
            let passwords = old.proofs.iter().filter(|proof| proof.is_password());
            lost.extend(passwords.map(|proof| proof.name()));
        }
        if !lost.is_empty() {
            warnings.push(row.error("loses", &format!("{}; {ONE_KEY}", lost.join(", "))));
        }
        Ok(())
    })?;
    if warnings.len() > MAX_WARNINGS {
        let more = warnings.drain(MAX_WARNINGS..).count();
        warnings.push(format!(
            "{}: {more} more losses are not listed",
            after.table
        ));
    }
    Ok(warnings)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rows::tests::table;

    #[test]
    fn the_last_proof_needs_force_and_other_losses_warn() {
        let users = |(password, attributes): (&str, &str)| {
            let row =
                format!("username=ann;frontend=1;password={password};attributes={attributes}");
            table("mysql_users", &[&row])
        };
        let reference = ("NULL", r#"{"password_ref": "env:A"}"#);
        let open = ("NULL", "{}");
        let certificate = ("", r#"{"spiffe_id": "spiffe://a"}"#);
        let stored = ("own", "");
        let x509 = r#"{"require_x509": true}"#;
        for (before, after, needs_force, warning) in [
            (reference, open, true, "its password_ref"),
            (certificate, open, true, "its spiffe_id"),
            (("", x509), open, true, "its require_x509"),
            (("own", x509), stored, false, "loses require_x509"),
            (("own", x509), ("", x509), false, "loses password"),
            (reference, stored, false, ""),
            (stored, reference, false, ""),
            (open, open, false, ""),
            (reference, certificate, false, "loses password_ref"),
            (stored, open, false, "its password,"),
            (stored, ("own", r#"{"additional_password": ""}"#), false, ""),
            (
                ("own", r#"{"allowed_networks": [], "hba": []}"#),
                stored,
                false,
                "allowed_networks, hba",
            ),
        ] {
            let load = |is_forced| check(&users(before), &users(after), is_forced);
            assert_eq!(load(false).is_err(), needs_force, "{before:?} {after:?}");
            let text = load(true).unwrap().concat();
            assert!(
                text.contains(warning) && text.is_empty() == warning.is_empty(),
                "{text}"
            );
        }
    }
}
