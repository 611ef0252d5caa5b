//! Random transactions and rollbacks over every table of the schema, across a snapshot and a restart. A transaction
//! must commit exactly the rows of its draft, a rollback must restore the rows of the revision, and all nodes must have
//! the same file.

use std::collections::BTreeMap;

use quorumsql_store::revisions;
use quorumsql_store::tables::{ColumnDescription, TableDescription};

use super::*;
use crate::Draft;

impl Generator {
    fn pick<'a, T>(&mut self, items: &'a [T]) -> &'a T {
        &items[self.0.below(items.len())]
    }

    /// Picks a value from a small set, so that keys collide, or a literal from the column's CHECK and DEFAULT.
    fn value(&mut self, column: &ColumnDescription) -> String {
        let texts = column
            .clause
            .split('\'')
            .skip(1)
            .step_by(2)
            .map(|text| format!("'{text}'"));
        let numbers = column
            .clause
            .split(|c: char| !c.is_ascii_digit())
            .filter(|digits| !digits.is_empty())
            .map(String::from);
        let literals: Vec<String> = texts.chain(numbers).collect();
        match self.below(3) {
            0 if !literals.is_empty() => self.pick(&literals).clone(),
            _ if column.kind.contains("INT") => self.below(12).to_string(),
            _ => format!("'ä{}'", self.below(3)),
        }
    }

    fn insert(&mut self, layer: &str, table: &TableDescription) -> String {
        let required = |column: &ColumnDescription| {
            column.clause.contains("NOT NULL") && !column.clause.contains("DEFAULT")
        };
        let columns: Vec<_> = table
            .columns
            .iter()
            .filter(|column| required(column) || self.below(8) == 0)
            .collect();
        let (names, values): (Vec<_>, Vec<_>) = columns
            .into_iter()
            .map(|column| (column.name, self.value(column)))
            .unzip();
        format!(
            "{} INTO {layer}{} ({}) VALUES ({})",
            self.0.of(&["INSERT", "REPLACE"]),
            table.name,
            names.join(", "),
            values.join(", ")
        )
    }

    fn change(&mut self, table: &TableDescription) -> String {
        let name = table.name;
        let layer = self.0.of(&["", "", "", "disk."]);
        let column = self.pick(table.columns);
        if name == "global_variables" {
            return format!(
                "REPLACE INTO {layer}{name} VALUES ('{}-max_connections', {})",
                self.0.of(&["mysql", "pgsql"]),
                self.below(9) + 1
            );
        }
        match self.below(4) {
            0 => format!(
                "DELETE FROM {layer}{name} WHERE {} > {}",
                column.name,
                self.value(column)
            ),
            1 => format!(
                "UPDATE OR REPLACE {layer}{name} SET {} = {}",
                column.name,
                self.value(column)
            ),
            _ => self.insert(layer, table),
        }
    }
}

fn sql(text: String) -> Op {
    Op::Sql {
        masked: text.clone(),
        text,
        params: Vec::new(),
    }
}

fn load(modules: Vec<String>) -> Op {
    let from = Layer::Memory;
    let to = Layer::Runtime;
    let conflicts = EditConflicts::Off;
    Op::LayerCopy(LayerCopy {
        modules,
        only: None,
        from,
        to,
        if_revision: None,
        dry_run: false,
        force: true,
        comment: String::new(),
        seen: vec![],
        conflicts,
    })
}

/// The rows of all tables whose physical names begin with `prefix`.
fn rows(connection: &Connection, prefix: &str) -> Vec<String> {
    tables(connection)
        .into_iter()
        .filter(|line| line.starts_with(prefix) && line.contains(": "))
        .collect()
}

struct Run {
    dice: Generator,
    asked: Asked,
    /// RUNTIME at each revision.
    revisions: BTreeMap<u64, Vec<String>>,
}

impl Run {
    /// Commits the changes of `write` through a random node, and returns the resulting revision.
    async fn transaction(
        &mut self,
        nodes: &[Node],
        write: impl FnOnce(&mut Generator, &mut Draft),
    ) -> u64 {
        let node = self.dice.pick(nodes).on();
        let begin = Instant::now();
        while let Err(refusal) = node.barrier(ReadLevel::Linearizable, PATIENCE).await {
            assert!(begin.elapsed() < PATIENCE, "{refusal:?}");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        let reader = node.reader().unwrap();
        let before = revisions::current(&reader).unwrap();
        let mut draft = node.draft().unwrap();
        write(&mut self.dice, &mut draft);
        let seen = rows(&draft.reader().connect().unwrap(), "");
        let request = self.asked.request(draft.into_commit(&[].into()).unwrap());
        let request = Request {
            origin: Origin {
                channel: Channel::Mysql,
                ..origin()
            },
            timeout: PATIENCE,
            ..request
        };
        loop {
            match node.submit(request.clone()).await {
                Outcome::Committed(_) => break,
                Outcome::Rejected(refusal) if !refusal.is_transient() => panic!("{refusal:?}"),
                undecided => assert!(begin.elapsed() < PATIENCE, "{undecided:?}"),
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        assert!(
            rows(&reader, "") == seen,
            "the transaction saw other rows than it committed"
        );
        let after = revisions::current(&reader).unwrap();
        let runtime = rows(&reader, "base_runtime_");
        assert!(after <= before + 1, "revision {after} follows {before}");
        assert!(
            *self.revisions.entry(after).or_insert(runtime.clone()) == runtime,
            "RUNTIME changed without a revision"
        );
        after
    }

    async fn round(&mut self, nodes: &[Node]) {
        for _ in 0..3 {
            self.transaction(nodes, |dice, draft| {
                for table in &Schema::newest().tables {
                    // Many statements are refused, and must leave no trace.
                    let _ = draft.execute(&sql(dice.change(table)));
                    if dice.below(4) == 0 {
                        let _ = draft.execute(&dice.copy());
                    }
                }
            })
            .await;
            let table = self.dice.pick(&Schema::newest().tables);
            let request = Request {
                timeout: PATIENCE,
                ..self.asked.request(sql(self.dice.change(table)))
            };
            self.dice.pick(nodes).on().submit(request).await;
        }
        let target = *self
            .dice
            .pick(&self.revisions.keys().copied().collect::<Vec<_>>());
        self.roll_back(nodes, target).await;
    }

    async fn roll_back(&mut self, nodes: &[Node], target: u64) {
        let restore = |_: &mut Generator, draft: &mut Draft| {
            let (modules, _) = draft.restore(target, &[]).unwrap();
            draft.execute(&load(modules)).unwrap();
        };
        let now = self.transaction(nodes, restore).await;
        assert!(
            self.revisions[&now] == self.revisions[&target],
            "revision {now} is not equal to {target}"
        );
    }
}

/// Loads rows into every table that accepts inserts. The other tables have rows from the start.
fn fill(dice: &mut Generator, draft: &mut Draft) {
    let schema = Schema::newest();
    for table in schema
        .tables
        .iter()
        .filter(|table| !["global_variables", "proxysql_servers"].contains(&table.name))
    {
        let inserted = (0..5_000)
            .filter(|_| draft.execute(&sql(dice.insert("", table))).is_ok())
            .take(2)
            .count();
        assert_eq!(inserted, 2, "no valid rows were found for {}", table.name);
    }
    draft
        .execute(&sql("UPDATE proxysql_servers SET weight = 7".into()))
        .unwrap();
    draft
        .execute(&load(
            schema
                .modules
                .iter()
                .map(|module| module.name.to_owned())
                .collect(),
        ))
        .unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn random_transactions_and_rollbacks_over_all_tables() {
    let seed = std::env::var(SEED)
        .ok()
        .and_then(|seed| seed.parse().ok())
        .unwrap_or_else(|| std::process::id().into());
    println!("{SEED}={seed}");
    let mut run = Run {
        dice: Generator(SeededRandom(seed)),
        asked: Asked::default(),
        revisions: BTreeMap::new(),
    };
    let mut nodes = cluster(3, LogStoreKind::Sqlite).await;
    // This override gives proxysql_servers a row.
    let port = Op::NodeOverride {
        node_id: 1,
        name: "admin-mysql_ifaces".into(),
        value: Some("127.0.0.1:6032".into()),
    };
    assert!(matches!(
        nodes[0].on().submit(run.asked.request(port)).await,
        Outcome::Committed(_)
    ));
    let empty = run.transaction(&nodes, |_, _| {}).await;
    let filled = run.transaction(&nodes, fill).await;
    run.round(&nodes).await;

    let mut absent = nodes.remove(run.dice.0.below(3));
    absent.kill();
    run.round(&nodes).await;
    snapshot_and_purge(&nodes).await;
    absent.start().await;
    nodes.push(absent);
    // Rolls back through the node that received its history in the snapshot.
    run.roll_back(&nodes[2..], filled).await;
    run.round(&nodes).await;
    assert_equal_files(&nodes, seed).await;

    nodes[0].kill();
    nodes[0].start().await;
    run.round(&nodes).await;
    run.roll_back(&nodes[..1], empty).await;
    assert_equal_files(&nodes, seed).await;
}
