//! Tests that an exported configuration, with its secrets filled in, rebuilds the cluster.

use quorumsql_store::command::Layer;
use quorumsql_store::secrets::MASK;
use quorumsql_store::tables::{NEW_CLUSTER_VALUES, Schema, VariableDescription, VariableKind};
use rusqlite::{Connection, params_from_iter};
use serde_json::json;

use crate::plan::{DocumentPlan, Goal};
use crate::{Document, is_loadable_variable, is_node_variable, stored, yaml};

/// Every secret of the first cluster, so that one replacement fills them all in.
const SECRET: &str = "c0ffee";

/// The configuration tables of a new cluster, in one layer.
struct Cluster(Connection);

impl Cluster {
    fn new() -> Self {
        let connection = Connection::open_in_memory().unwrap();
        let schema = Schema::newest();
        for table in &schema.tables {
            connection.execute_batch(&table.ddl(Layer::Memory)).unwrap();
        }
        let defaults = schema.variables.iter().map(|it| (it.name, it.default));
        for variable in defaults.chain(NEW_CLUSTER_VALUES) {
            let sql = "REPLACE INTO global_variables VALUES (?1, ?2)";
            let mut insert = connection.prepare_cached(sql).unwrap();
            insert.execute(variable).unwrap();
        }
        Self(connection)
    }

    /// Returns the number of changed rows.
    fn apply(&self, document: &Document) -> usize {
        let read = |table, _| stored::rows(&self.0, table, Layer::Memory);
        let plan = DocumentPlan::new(Schema::newest(), document, Goal::Apply, read).unwrap();
        for (sql, values) in plan.statements {
            self.0.execute(&sql, params_from_iter(values)).unwrap();
        }
        plan.changes.len()
    }

    fn read(&self) -> Document {
        let schema = Schema::newest();
        let modules: Vec<_> = schema.modules.iter().collect();
        let read = |table| stored::rows(&self.0, table, Layer::Memory);
        Document::read(schema, &modules, read).unwrap()
    }

    /// As `ctl config get` prints it.
    fn export(&self) -> String {
        let mut document = self.read();
        document.mask();
        document.drop_defaults(Schema::newest());
        yaml::write(&document)
    }
}

/// A valid value for a variable that is no free text.
fn value_of(variable: &VariableDescription, choice: u8) -> Option<String> {
    let words = match variable.kind {
        VariableKind::Bool => vec!["true", "false"],
        VariableKind::Int => return Some(variable.min?.to_string()),
        VariableKind::String => variable.allowed()?,
    };
    Some(words[usize::from(choice) % words.len()].to_owned())
}

fn configuration(users: &[(u8, String)], variables: &[(u16, u8)], choice: u8) -> Document {
    let keys = [
        ("additional_password", json!(SECRET)),
        ("allowed_networks", json!(["10.0.0.0/8"])),
        ("password_ref", json!(SECRET)),
        ("read_consistency", json!("strong")),
        ("sharing", json!("never")),
        ("team", json!(SECRET)),
    ];
    let user = |(number, (bits, comment)): (usize, &(u8, String))| {
        let chosen = (0..).zip(&keys).filter(|(bit, _)| bits >> bit & 1 == 1);
        let attributes = serde_json::Map::from_iter(
            chosen.map(|(_, (key, value))| ((*key).to_owned(), value.clone())),
        );
        json!({
            "username": format!("user{number}"), "password": SECRET,
            "comment": comment.replace(MASK, "").replace(SECRET, ""),
            "attributes": json!(attributes).to_string(),
        })
    };
    let users: Vec<_> = users.iter().take(8).enumerate().map(user).collect();
    let text = json!({ "mysql_users": users, "pgsql_users": users }).to_string();
    let mut document = yaml::parse(&text).unwrap();

    let schema = Schema::newest();
    let by_number = |(number, choice): &(u16, u8)| {
        let at = usize::from(*number) % schema.variables.len();
        (&schema.variables[at], *choice)
    };
    let of_age = NEW_CLUSTER_VALUES.map(|(name, _)| (schema.variable(name).unwrap(), choice));
    for (variable, choice) in variables.iter().map(by_number).chain(of_age) {
        if let Some(value) = value_of(variable, choice)
            && is_loadable_variable(variable.name)
            && !is_node_variable(variable.name)
        {
            document.variables.insert(variable.name.into(), value);
        }
    }
    let mut defaults = Cluster::new().read();
    for secret in defaults.secrets() {
        let value = if secret.owner.ends_with("_credentials") {
            format!("admin:{SECRET}")
        } else {
            SECRET.into()
        };
        document.variables.insert(secret.owner.into(), value);
    }
    document
}

#[test]
fn an_export_with_its_secrets_filled_in_rebuilds_the_cluster() {
    bolero::check!()
        .with_type::<(Vec<(u8, String)>, Vec<(u16, u8)>, u8)>()
        .for_each(|(users, variables, choice)| {
            let first = Cluster::new();
            first.apply(&configuration(users, variables, *choice));
            let exported = first.export();
            assert!(!exported.contains(SECRET), "{exported}");
            assert_eq!(first.apply(&yaml::parse(&exported).unwrap()), 0);

            let filled = exported
                .replace(
                    &format!("_credentials: \"{MASK}"),
                    &format!("_credentials: \"admin:{SECRET}"),
                )
                .replace(MASK, SECRET);
            let second = Cluster::new();
            second.apply(&yaml::parse(&filled).unwrap());
            assert_eq!(second.read(), first.read());
        });
}

#[test]
fn a_masked_attribute_keeps_its_value_beside_a_changed_one_and_is_never_stored() {
    let user = |attributes: serde_json::Value| {
        let rows =
            json!([{ "username": "app", "password": "", "attributes": attributes.to_string() }]);
        yaml::parse(&json!({ "pgsql_users": rows }).to_string()).unwrap()
    };
    let masked = user(json!({ "additional_password": MASK, "sharing": "never" }));
    let cluster = Cluster::new();
    let read = |table, _| stored::rows(&cluster.0, table, Layer::Memory);
    let refusal = DocumentPlan::new(Schema::newest(), &masked, Goal::Apply, read).unwrap_err();
    assert!(refusal.to_string().contains("additional_password in"));

    cluster.apply(&user(json!({ "additional_password": SECRET })));
    cluster.apply(&masked);
    let whole = json!({ "additional_password": SECRET, "sharing": "never" });
    let stored = &cluster.read().tables["pgsql_users"][0]["attributes"];
    assert_eq!(*stored, Some(whole.to_string()));
}
