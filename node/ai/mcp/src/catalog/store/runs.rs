//! The harvests in the store.

use rusqlite::Row;

use super::{Error, Hit, Store, TOKENIZER, document, number};
use crate::catalog::harvest::{Details, Harvest, Name, Object, Run, objects};
use crate::catalog::relationship::{Relationship, declared};
use crate::catalog::words::searchable;

/// An object without its details.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct Listed {
    pub(crate) id: u64,
    pub(crate) name: Name,
    pub(crate) kind: String,
    pub(crate) rows_est: Option<i64>,
    pub(crate) data_bytes: Option<i64>,
}

/// The order of a list of objects.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Order {
    Name,
    Rows,
    Size,
}

const LISTED: &str =
    "object_id, schema_name, object_name, object_type, table_rows_est, data_length";
/// Of several objects with one key, a table or a view comes first.
const BY_KEY: &str = "SELECT * FROM objects WHERE run_id = ?1 AND object_key = ?2
                      ORDER BY object_type IN ('routine', 'trigger'), object_id";

impl Store {
    /// Adds a harvest. `log_index` is the Raft entry that has committed it.
    pub(crate) fn add_run(&self, harvest: Harvest, log_index: u64) -> Result<(), Error> {
        let run_id = harvest.run.run_id.cast_signed();
        let transaction = self.begin()?;
        let added = transaction.execute(
            "INSERT OR IGNORE INTO runs VALUES (?1, ?2, ?3, ?4)",
            (
                run_id,
                &harvest.run.target_id,
                log_index.cast_signed(),
                serde_json::to_string(&harvest.run)?,
            ),
        )?;
        if added == 0 {
            return Ok(());
        }
        transaction.execute_batch(&format!(
            "CREATE VIRTUAL TABLE fts_objects_{run_id} USING fts5(name, columns, comment, definition, {TOKENIZER})"
        ))?;
        for schema in &harvest.schemas {
            transaction
                .prepare_cached("INSERT OR IGNORE INTO schemas VALUES (?1, ?2, ?3, ?4)")?
                .execute((run_id, &schema.name, &schema.charset, &schema.collation))?;
        }
        for it in declared(&harvest.schemas).iter().chain(&harvest.inferred) {
            let keys = (it.child.name.key(), it.parent.name.key());
            transaction
                .prepare_cached("INSERT INTO relationships VALUES (?1, ?2, ?3, ?4)")?
                .execute((run_id, keys.0, keys.1, serde_json::to_string(it)?))?;
        }
        for object in objects(harvest.schemas) {
            self.add_object(run_id, &object)?;
        }
        Ok(transaction.commit()?)
    }

    fn add_object(&self, run_id: i64, object: &Object) -> Result<(), Error> {
        let id = object.id.cast_signed();
        let table = object.table();
        let amount = |amount: Option<u64>| amount.and_then(|it| i64::try_from(it).ok());
        self.connection
            .prepare_cached("INSERT INTO objects VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8, ?9, ?10)")?
            .execute((
                run_id,
                id,
                object.name.key(),
                &object.name.schema,
                &object.name.object,
                object.kind(),
                amount(table.and_then(|table| table.rows_est)),
                amount(table.and_then(|table| table.data_bytes)),
                object.comment(),
                serde_json::to_string(&object.details)?,
            ))?;
        let columns = match &object.details {
            Details::Table(_) => object.column_names().collect::<Vec<_>>().join(", "),
            Details::Routine(routine) => routine.signature.clone(),
        };
        let of_columns = table.iter().flat_map(|table| &table.columns);
        let of_columns = of_columns.filter_map(|column| column.comment.as_deref());
        let comments: Vec<_> = object.comment().into_iter().chain(of_columns).collect();
        let sql = format!(
            "INSERT INTO fts_objects_{run_id} (rowid, name, columns, comment, definition) VALUES (?1, ?2, ?3, ?4, ?5)"
        );
        self.connection.prepare_cached(&sql)?.execute((
            id,
            searchable(&object.name.key()),
            searchable(&columns),
            comments.join("; "),
            object.definition(),
        ))?;
        Ok(())
    }

    /// Removes the runs that are not among `kept`, the cluster's list at `log_index`. Returns the
    /// runs that stay.
    pub(crate) fn keep_runs(&self, kept: &[u64], log_index: u64) -> Result<Vec<u64>, Error> {
        let runs = self.all("SELECT run_id, log_index FROM runs", [], |row| {
            Ok((number(row, "run_id")?, number(row, "log_index")?))
        })?;
        let mut staying = Vec::new();
        for (run_id, committed) in runs {
            if committed > log_index || kept.contains(&run_id) {
                staying.push(run_id);
                continue;
            }
            let transaction = self.begin()?;
            transaction.execute_batch(&format!("DROP TABLE IF EXISTS fts_objects_{run_id}"))?;
            for table in ["runs", "schemas", "objects", "relationships"] {
                let sql = format!("DELETE FROM {table} WHERE run_id = ?1");
                transaction.execute(&sql, [run_id.cast_signed()])?;
            }
            transaction.commit()?;
        }
        Ok(staying)
    }

    pub(crate) fn run(&self, run_id: u64) -> Result<Option<Run>, Error> {
        let sql = "SELECT document FROM runs WHERE run_id = ?1";
        self.one(sql, [run_id.cast_signed()], document)
    }

    pub(crate) fn has_schema(&self, run_id: u64, schema: &str) -> Result<bool, Error> {
        let sql = "SELECT 1 FROM schemas WHERE run_id = ?1 AND schema_name = ?2";
        Ok(self
            .one(sql, (run_id.cast_signed(), schema), |_| Ok(()))?
            .is_some())
    }

    pub(crate) fn object(&self, run_id: u64, id: u64) -> Result<Option<Object>, Error> {
        let sql = "SELECT * FROM objects WHERE run_id = ?1 AND object_id = ?2";
        self.one(sql, [run_id, id].map(u64::cast_signed), object)
    }

    pub(crate) fn object_by_key(&self, run_id: u64, key: &str) -> Result<Option<Object>, Error> {
        self.one(BY_KEY, (run_id.cast_signed(), key), object)
    }

    pub(crate) fn listed(&self, run_id: u64, key: &str) -> Result<Option<Listed>, Error> {
        self.one(BY_KEY, (run_id.cast_signed(), key), listed)
    }

    /// All objects that `wanted` accepts.
    pub(crate) fn objects(
        &self,
        run_id: u64,
        order: Order,
        wanted: impl Fn(&Listed) -> bool,
    ) -> Result<Vec<Listed>, Error> {
        let first = match order {
            Order::Name => "",
            Order::Rows => "table_rows_est DESC,",
            Order::Size => "data_length DESC,",
        };
        let sql = format!(
            "SELECT {LISTED} FROM objects WHERE run_id = ?1 ORDER BY {first} schema_name, object_name, object_id"
        );
        self.first(usize::MAX, &sql, [run_id.cast_signed()], |row| {
            Ok(Some(listed(row)?).filter(&wanted))
        })
    }

    /// The best `limit` objects that match an FTS5 query and that `wanted` accepts.
    pub(crate) fn search_objects(
        &self,
        run_id: u64,
        query: &str,
        limit: usize,
        wanted: impl Fn(&Listed) -> bool,
    ) -> Result<Vec<Hit<Listed>>, Error> {
        let fts = format!("fts_objects_{run_id}");
        let sql = format!(
            "SELECT {LISTED}, -bm25({fts}, 8, 2, 2, 0.5) AS score, snippet({fts}, -1, '', '', '…', 16) AS snippet
             FROM {fts} CROSS JOIN objects ON run_id = {run_id} AND object_id = {fts}.rowid
             WHERE {fts} MATCH ?1 ORDER BY score DESC, object_key, object_id"
        );
        self.first(limit, &sql, [query], |row| {
            let object = Some(listed(row)?).filter(&wanted);
            object.map(|object| Hit::new(object, row)).transpose()
        })
    }

    /// The harvested relationships of the object with this key, or of all objects.
    pub(crate) fn relationships(
        &self,
        run_id: u64,
        key: Option<&str>,
    ) -> Result<Vec<Relationship>, Error> {
        let run_id = run_id.cast_signed();
        let Some(key) = key else {
            let sql = "SELECT document FROM relationships WHERE run_id = ?1 ORDER BY rowid";
            return self.all(sql, [run_id], document);
        };
        let sql = "SELECT document FROM relationships
                   WHERE (run_id = ?1 AND child_key = ?2) OR (run_id = ?1 AND parent_key = ?2) ORDER BY rowid";
        self.all(sql, (run_id, key), document)
    }
}

fn name(row: &Row<'_>) -> Result<Name, Error> {
    Ok(Name {
        schema: row.get("schema_name")?,
        object: row.get("object_name")?,
    })
}

fn object(row: &Row<'_>) -> Result<Object, Error> {
    Ok(Object {
        id: number(row, "object_id")?,
        name: name(row)?,
        details: document(row)?,
    })
}

fn listed(row: &Row<'_>) -> Result<Listed, Error> {
    Ok(Listed {
        id: number(row, "object_id")?,
        name: name(row)?,
        kind: row.get("object_type")?,
        rows_est: row.get("table_rows_est")?,
        data_bytes: row.get("data_length")?,
    })
}
