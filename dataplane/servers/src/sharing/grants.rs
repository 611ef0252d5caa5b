//! Evaluates a MySQL account's schema privileges from the output of SHOW GRANTS. Unlike
//! `information_schema`, that output includes the privileges of active roles.

/// The global and schema-level lines of SHOW GRANTS.
#[derive(Debug, Default)]
pub struct Grants(Vec<Line>);

#[derive(Debug)]
struct Line {
    is_revoked: bool,
    privileges: Vec<String>,
    /// A LIKE pattern of schema names; `None` for all schemas.
    schemas: Option<String>,
}

impl Grants {
    /// Skips the lines about tables, routines and roles.
    pub fn parse<'l>(lines: impl IntoIterator<Item = &'l str>) -> Self {
        Self(lines.into_iter().filter_map(Line::parse).collect())
    }

    /// Whether the account has `privilege` in `schema`, or in every schema if that is `None`.
    pub fn allow(&self, privilege: &str, schema: Option<&str>) -> bool {
        let lines = self.0.iter().filter(|line| {
            line.privileges
                .iter()
                .any(|name| name == privilege || name == "ALL PRIVILEGES")
        });
        let covers = |line: &Line| match (&line.schemas, schema) {
            (None, _) => true,
            (Some(pattern), Some(schema)) => matches(pattern, schema),
            (Some(_), None) => line.is_revoked,
        };
        let (revoked, granted): (Vec<_>, Vec<_>) = lines
            .filter(|line| covers(line))
            .partition(|line| line.is_revoked);
        revoked.is_empty() && !granted.is_empty()
    }
}

impl Line {
    fn parse(line: &str) -> Option<Self> {
        let (verb, rest) = line.split_once(' ')?;
        let (privileges, rest) = rest.split_once(" ON ")?;
        let schemas = if rest.starts_with("*.* ") {
            None
        } else {
            let (name, _) = rest.strip_prefix('`')?.split_once("`.* ")?;
            Some(name.replace("``", "`"))
        };
        Some(Self {
            is_revoked: verb != "GRANT",
            privileges: privileges.split(", ").map(str::to_owned).collect(),
            schemas,
        })
    }
}

/// Matches `name` against a LIKE pattern, as grants do.
fn matches(pattern: &str, name: &str) -> bool {
    let name: Vec<char> = name.chars().collect();
    // The lengths of the name's prefixes that match the pattern so far.
    let mut ends = vec![0];
    let mut pattern = pattern.chars();
    while let Some(symbol) = pattern.next() {
        let wanted = match symbol {
            '%' => {
                ends = ends
                    .first()
                    .map_or(Vec::new(), |first| (*first..=name.len()).collect());
                continue;
            }
            '_' => None,
            '\\' => pattern.next(),
            other => Some(other),
        };
        ends.retain(|end| {
            name.get(*end)
                .is_some_and(|next| wanted.is_none_or(|wanted| wanted == *next))
        });
        ends.iter_mut().for_each(|end| *end += 1);
    }
    ends.last() == Some(&name.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_privilege_counts_for_the_schemas_that_its_line_names() {
        let grants = Grants::parse([
            "GRANT SELECT, SHOW VIEW ON *.* TO `app`@`%`",
            r"GRANT ALL PRIVILEGES ON `shop\_%`.* TO `app`@`%`",
            "GRANT TRIGGER ON `hr`.`people` TO `app`@`%`",
            "GRANT `reader`@`%` TO `app`@`%`",
            "REVOKE SELECT ON `vault`.* FROM `app`@`%`",
        ]);
        assert!(grants.allow("TRIGGER", Some("shop_eu")) && grants.allow("SHOW VIEW", None));
        for schema in [Some("shopper"), Some("hr"), None] {
            assert!(!grants.allow("TRIGGER", schema), "{schema:?}");
        }
        assert!(grants.allow("SELECT", Some("hr")));
        assert!(!grants.allow("SELECT", Some("vault")) && !grants.allow("SELECT", None));
    }
}
