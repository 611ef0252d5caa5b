//! The scripts of an upgrade, in the order in which they run. Pure.

use quorumsql_host::escape::one_line;
use quorumsql_proto::admin::UpgradeDatabase;

use super::plan::{Plan, Server};
use super::template::{Values, render, word, words};

/// A file for the DBA.
pub(super) struct Script {
    pub(super) name: String,
    /// The database host on which it runs; `None` for the host of `ctl`.
    pub(super) host: Option<String>,
    pub(super) purpose: &'static str,
    pub(super) text: String,
}

pub(super) fn scripts(plan: &Plan<'_>) -> Vec<Script> {
    let shared = shared_values(plan);
    let script = |name: &str, server: Option<&Server>, purpose, template, own: Values| {
        let mut values = shared.clone();
        values.extend(own);
        if let Some(server) = server {
            values.insert("HOST", server.host.clone());
            values.insert("PORT", server.port.to_string());
        }
        Script {
            name: format!("{name}.sh"),
            host: server.map(|server| server.host.clone()),
            purpose,
            text: render(template, &values),
        }
    };
    let data = |index: usize| {
        let directory = plan.args.new_datadir.trim_end_matches('/');
        Values::from([("DATA", word(&format!("{directory}{}", plan.suffix(index))))])
    };
    let mut scripts = vec![
        script(
            "1-publish",
            plan.old.first(),
            "publishes the databases",
            include_str!("templates/publish.sh"),
            Values::new(),
        ),
        script(
            "2-copy",
            plan.new.first(),
            "copies, upgrades and subscribes",
            include_str!("templates/copy.sh"),
            data(0),
        ),
        script(
            "3-way-back",
            plan.old.first(),
            "prepares the way back",
            include_str!("templates/way_back.sh"),
            Values::new(),
        ),
    ];
    for (index, standby) in plan.new.iter().enumerate().skip(1) {
        scripts.push(script(
            &format!("4-standby-{}{}", standby.host, plan.suffix(index)),
            Some(standby),
            "builds a standby",
            include_str!("templates/standby.sh"),
            data(index),
        ));
    }
    scripts.push(script(
        "5-add-servers",
        None,
        "adds the new servers, and checks the cutover",
        include_str!("templates/add_servers.sh"),
        Values::new(),
    ));
    scripts.push(script(
        "6-remove-servers",
        None,
        "after the cutover: removes one side",
        include_str!("templates/remove_servers.sh"),
        Values::new(),
    ));
    for (side, servers) in [("old", &plan.old), ("new", &plan.new)] {
        scripts.push(script(
            &format!("7-clean-up-{side}"),
            servers.first(),
            "after the cutover: cleans up",
            include_str!("templates/clean_up.sh"),
            Values::from([("SIDE", side.into())]),
        ));
    }
    scripts
}

fn shared_values(plan: &Plan<'_>) -> Values {
    let facts = plan.facts;
    let databases = || facts.databases.iter();
    let models = (0..plan.new.len()).map(|index| plan.model(index));
    let hba_type = if facts.use_ssl { "hostssl" } else { "host" };
    let names_archive = plan.settings.iter().any(|(name, _)| {
        ["archive_command", "archive_library", "archive_mode"].contains(&name.as_str())
    });
    let settings = plan.settings.iter().map(|(name, value)| {
        let value = value.replace('\\', r"\\").replace('\'', "''");
        format!("{name} = '{value}'")
    });
    let publications = databases().map(publication).collect::<Vec<_>>();
    Values::from([
        ("OLD_ID", word(&facts.system_identifier)),
        ("OLD_VERSION", facts.major_version.to_string()),
        ("OLD_HOST", plan.old[0].host.clone()),
        ("OLD_PORT", plan.old[0].port.to_string()),
        ("NEW_HOST", plan.new[0].host.clone()),
        ("NEW_PORT", plan.new[0].port.to_string()),
        ("OLD_SERVERS", words(&plan.old)),
        ("NEW_SERVERS", words(&plan.new)),
        ("MODELS", words(models)),
        ("OLD_BIN", word(&plan.args.old_bindir)),
        ("NEW_BIN", word(&plan.args.new_bindir)),
        ("WRITER_HOSTGROUP", facts.writer_hostgroup.to_string()),
        ("READER_HOSTGROUP", facts.reader_hostgroup.to_string()),
        ("CTL", words(&plan.ctl)),
        ("EXECUTOR", word(&facts.executor)),
        ("SUPERUSER", word(plan.superuser)),
        ("PASSWORD", word(&plan.password)),
        ("HBA_TYPE", hba_type.into()),
        ("CONNECTION_OPTIONS", word(&plan.connection_options())),
        ("REPLICATION_OPTIONS", word(&facts.replication_options)),
        ("INITDB_OPTIONS", words(&plan.initdb_options)),
        ("HAS_CHECKSUMS", plan.has_checksums.to_string()),
        ("NAMES_ARCHIVE", names_archive.to_string()),
        ("SETTINGS", settings.collect::<Vec<_>>().join("\n")),
        ("DATABASES", words(databases().map(|db| &db.name))),
        (
            "RUN_AS_OWNER",
            words(databases().map(|db| db.runs_as_owner)),
        ),
        ("PUBLISH_DATABASES", publications.join("\n\n    ")),
        (
            "COLLATED_SQL",
            include_str!("templates/collated.sql").trim_end().into(),
        ),
        ("GRANTS_SQL", facts.grants_sql.trim_end().into()),
        ("LIMIT_SQL", facts.limit_sql.trim_end().into()),
    ])
}

/// The call of `publish` for one database. The tables follow in the text format of `COPY`. Each of
/// those lines has tabs, so none can end the here-document or the `COPY`.
fn publication(database: &UpgradeDatabase) -> String {
    let field = |text: &str| {
        let text = text.replace('\\', r"\\").replace('\t', r"\t");
        text.replace('\n', r"\n").replace('\r', r"\r")
    };
    let mut lines = vec![
        format!("# Owners: {}", one_line(&database.owners.join(", "))),
        format!("    publish {} <<'TABLES'", word(&database.name)),
    ];
    for keyless in &database.keyless_tables {
        let fields = [&keyless.table, &keyless.identity, &keyless.former_identity];
        lines.push(fields.map(|text| field(text)).join("\t"));
    }
    lines.push("TABLES".into());
    lines.join("\n")
}
