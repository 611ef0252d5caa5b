//! Reports the mistakes that the tables alone show.

use quorumsql_runtime::conflicts::{self, Conflict};

use crate::checks::findings::{Build as _, Check, Finding, Findings, Severity};
use crate::facts::tables::Tables;

pub(crate) fn check(tables: Tables<'_>, findings: &mut Findings) {
    for conflict in conflicts::all(tables.protocol, tables.document) {
        let severity = if conflict.is_error {
            Severity::Error
        } else {
            Severity::Warning
        };
        let check = if conflict.is_of_promotion {
            Check::Promotion
        } else {
            Check::Configuration
        };
        let finding = Finding::new(severity, check, conflict.message);
        findings.add(finding.of(tables.protocol).action(conflict.remedy));
    }
}

/// The conflicts of [`check`], as a `LOAD` words them.
pub(crate) fn as_warnings(tables: Tables<'_>) -> Vec<String> {
    let all = conflicts::all(tables.protocol, tables.document);
    all.iter().map(Conflict::warning).collect()
}
