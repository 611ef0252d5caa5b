//! Variables that are stored but have no effect. Only a value that asks for missing behaviour gets
//! a warning.

use quorumsql_store::tables::{Schema, VariableDescription, VariableKind};

use crate::{Document, spelling};

/// Whether `value` asks for behaviour that a node lacks.
pub fn is_unmet(variable: &VariableDescription, value: &str) -> bool {
    !variable.is_effective() && !is_same(variable, value, variable.default)
}

fn is_same(variable: &VariableDescription, one: &str, other: &str) -> bool {
    match variable.kind {
        VariableKind::Bool => spelling::number(one) == spelling::number(other),
        VariableKind::Int | VariableKind::String => one == other,
    }
}

/// The warning for the document's unmet variables.
pub fn warning(document: &Document) -> Option<String> {
    let unmet = document.variables.iter().filter(|(name, value)| {
        Schema::newest()
            .variable(name)
            .is_some_and(|variable| is_unmet(variable, value))
    });
    let names: Vec<_> = unmet.map(|(name, _)| name.as_str()).collect();
    (!names.is_empty()).then(|| {
        format!(
            "stored, and without effect in this version: {}",
            names.join(", ")
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_will_not_happen_is_unmet() {
        for (name, value, expected) in [
            ("mysql-have_compress", "false", false),
            ("pgsql-have_compress", "TRUE", false),
            ("pgsql-have_compress", "0", true),
            ("mysql-query_cache_size_MB", "0", false),
            ("clickhouse-read_only", "0", false),
            ("clickhouse-read_only", "1", true),
            ("mysql-max_connections", "5", false),
        ] {
            let variable = Schema::newest().variable(name).unwrap();
            assert_eq!(is_unmet(variable, value), expected, "{name} = {value}");
        }
    }
}
