//! Assigns a session to a tenant by its user and schema.

use super::{Tenant, WorkloadConfig};
use crate::origin::Origin;

impl WorkloadConfig {
    /// The position of the most specific matching row of `tenants`. An exact user ranks first, then
    /// an exact schema, then the patterns with the most literal characters.
    pub(crate) fn tenant_of(&self, origin: &Origin) -> Option<usize> {
        let rows = self.tenants.iter().enumerate();
        rows.filter(|(_, row)| row.matches(origin))
            .max_by_key(|(_, row)| row.specificity())
            .map(|(position, _)| position)
    }
}

impl Tenant {
    fn matches(&self, origin: &Origin) -> bool {
        matches(&self.username, &origin.user) && matches(&self.schemaname, &origin.schema)
    }

    /// The rank of the row. The patterns themselves break ties, so that the order of the rows never
    /// decides.
    fn specificity(&self) -> impl Ord + '_ {
        let is_exact = |pattern: &str| !pattern.is_empty() && !pattern.contains(['*', '?']);
        let literals = |pattern: &str| pattern.chars().filter(|c| !"*?".contains(*c)).count();
        let user = &self.username;
        let schema = &self.schemaname;
        let length = literals(user) + literals(schema);
        (is_exact(user), is_exact(schema), length, user, schema)
    }
}

/// Whether `text` matches a pattern with `*` and `?`. Only the last `*` backtracks, so the time is
/// at most the product of the two lengths.
fn matches(pattern: &str, text: &str) -> bool {
    if pattern.is_empty() {
        return true;
    }
    let mut pattern = pattern.chars();
    let mut text = text.chars();
    let mut star = None;
    loop {
        let wanted = pattern.next();
        if wanted == Some('*') {
            star = Some((pattern.clone(), text.clone()));
            continue;
        }
        match (wanted, text.next()) {
            (None, None) => return true,
            (Some(wanted), Some(found)) if wanted == '?' || wanted == found => continue,
            _ => {}
        }
        // Backtrack: let the last `*` consume one more character.
        let Some((behind, rest)) = &mut star else {
            return false;
        };
        if rest.next().is_none() {
            return false;
        }
        (pattern, text) = (behind.clone(), rest.clone());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workload::Allowance;

    #[test]
    fn patterns() {
        for (pattern, text, expected) in [
            ("", "app", true),
            ("*", "", true),
            ("app", "app", true),
            ("app", "App", false),
            ("app", "apple", false),
            ("shop_*", "shop_", true),
            ("shop_?", "shop_é", true),
            ("shop_?", "shop_", false),
            ("*_ro", "a_ro_ro", true),
            ("a*b*c", "abxbxc", true),
            ("a*b*c", "abxbxcx", false),
        ] {
            assert_eq!(matches(pattern, text), expected, "{pattern} {text}");
        }
    }

    #[test]
    fn the_most_specific_row_names_the_tenant() {
        let rows = [
            ("ann", "a"),
            ("ann", "*"),
            ("", "a"),
            ("b*", ""),
            ("bo*", ""),
        ];
        let row = |(user, schema): (&str, &str)| Tenant {
            username: user.into(),
            schemaname: schema.into(),
            name: "t".into(),
            weight: 1,
            priority: 0,
            allowance: Allowance::default(),
            vector_enabled: true,
        };
        let config = WorkloadConfig {
            tenants: rows.map(row).into(),
            ..WorkloadConfig::default()
        };
        for (user, schema, expected) in [
            ("ann", "a", Some(0)),
            ("ann", "z", Some(1)),
            ("bob", "a", Some(2)),
            ("ben", "z", Some(3)),
            ("bob", "z", Some(4)),
            ("eve", "z", None),
        ] {
            let origin = Origin {
                user: user.into(),
                schema: schema.into(),
                ..Origin::default()
            };
            assert_eq!(config.tenant_of(&origin), expected, "{user} {schema}");
        }
    }
}
