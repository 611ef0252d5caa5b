//! Fills `node_file.txt` from the structs of the node's and the agent's configuration files.

use quorumsql_host::config::NodeConfig;

use super::comments::{self, Item};
use super::read;

const AGENT_SECTIONS: [&str; 5] = [
    "ConfigFile",
    "ClusterSettings",
    "PgsqlSettings",
    "MysqlSettings",
    "RebuildSettings",
];

pub(super) fn page() -> String {
    let defaults = toml::Table::try_from(NodeConfig::default()).expect("the defaults are TOML");
    let source = read("node/host/src/config/sections.rs");
    let sections = comments::item(&read("node/host/src/config/mod.rs"), "NodeConfig").members;
    let node = sections.iter().map(|section| {
        let (initial, rest) = section.name.split_at(1);
        let item = comments::item(&source, &format!("{}{rest}Section", initial.to_uppercase()));
        node_section(&item, &defaults[&section.name])
    });

    let source = read("node/rejoin/src/service/config.rs");
    let agent = AGENT_SECTIONS.map(|name| agent_section(&comments::item(&source, name)));
    read("node/src/reference/node_file.txt")
        .replace("{node}", &Vec::from_iter(node).join("\n\n"))
        .replace("{agent}", &agent.join("\n\n"))
}

/// The first paragraph of a section's comment is the heading, and the others follow the table.
fn node_section(section: &Item, defaults: &toml::Value) -> String {
    let comment = section.comment.as_str();
    let (heading, remarks) = comment.split_once("\n\n").unwrap_or((comment, ""));
    let mut text = format!("## {heading}\n\n| Key | Default | Meaning |\n|---|---|---|");
    for key in &section.members {
        let default = match defaults[&key.name].to_string().trim_matches('"') {
            "" => "empty".into(),
            value => format!("`{value}`"),
        };
        text += &format!("\n| `{}` | {default} | {} |", key.name, key.comment);
    }
    format!("{text}\n\n{remarks}").trim_end().into()
}

fn agent_section(section: &Item) -> String {
    let mut text = format!("### {}\n", section.comment);
    for key in &section.members {
        if key.comment.is_empty() {
            let sections = ["cluster", "postgresql", "mariadb", "mysql", "rebuild"];
            assert!(
                sections.contains(&&*key.name),
                "{} needs a comment",
                key.name
            );
        } else {
            text += &format!("\n- `{}`: {}", key.name, key.comment);
        }
    }
    text
}
