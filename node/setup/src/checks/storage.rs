//! Checks servers that share their storage, as Aurora's servers do. On MySQL, `innodb_read_only`
//! then tells the readers from the writer.

use quorumsql_config::Protocol;

use crate::checks::findings::{Build as _, Check, Finding, Findings, Severity};
use crate::checks::replication::{Layout, SHARED_STORAGE};
use crate::facts::group::Group;
use crate::facts::tables::{Tables, text};

/// Reports a domain whose `check_type` does not fit its storage.
pub(crate) fn check(tables: Tables<'_>, group: &Group, layout: &Layout, findings: &mut Findings) {
    let mut pairs = tables.rows("replication_hostgroups").iter();
    let Some(pair) = pairs.find(|pair| group.has(pair, "writer_hostgroup")) else {
        return;
    };
    let hostgroup = group.hostgroups[0];
    let check_type = text(pair, "check_type");
    // A row of `mysql_aws_aurora_hostgroups` overrides the pair's `check_type`.
    let is_declared = check_type == SHARED_STORAGE || group.check_type == SHARED_STORAGE;
    if group.protocol != Protocol::Mysql || !layout.shares_storage || is_declared {
        return;
    }
    let (severity, effect) = if check_type.contains(SHARED_STORAGE) {
        (Severity::Warning, "a former primary stays quarantined")
    } else if layout.has_replicas() {
        (Severity::Error, "a replica may count as the primary")
    } else {
        (Severity::Warning, "a replica may count as the primary")
    };
    let message = format!(
        "the servers of hostgroup {hostgroup} share their storage, but its check_type is \
         {check_type}, so {effect}"
    );
    let statement = format!(
        "UPDATE mysql_replication_hostgroups SET check_type = '{SHARED_STORAGE}' \
         WHERE writer_hostgroup = {hostgroup}"
    );
    let finding = Finding::new(severity, Check::Configuration, message).of(group.protocol);
    findings.add(finding.admin_action("mysql", "servers", &statement));
}
