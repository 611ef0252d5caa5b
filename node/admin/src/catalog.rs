//! Emulates the part of PostgreSQL's catalog that psql's `\d` commands and tab completion read.

use std::collections::HashSet;

use quorumsql_sql::engine::EngineError;
use rusqlite::Connection;
use rusqlite::functions::FunctionFlags;

/// The oid of the first table. Oids need to be stable only within one statement.
const FIRST_OID: i64 = 16_384;

/// Catalog tables with the columns that psql and drivers name most. Most tables stay empty. `read::catalog_gaps` stands
/// in for the rest of the catalog.
const TABLES: [(&str, &str); 25] = [
    (
        "pg_namespace",
        "oid INTEGER PRIMARY KEY, nspname TEXT UNIQUE, nspowner INT, nspacl TEXT",
    ),
    (
        "pg_class",
        "oid INT, relname TEXT, relnamespace INT, reltype INT, reloftype INT, relowner INT, relam INT, relfilenode INT, reltablespace INT, relpages INT, \
         reltuples REAL, relallvisible INT, reltoastrelid INT, relhasindex INT, relisshared INT, relpersistence TEXT, relkind TEXT, relnatts INT, relchecks INT, \
         relhasrules INT, relhastriggers INT, relhassubclass INT, relrowsecurity INT, relforcerowsecurity INT, relispopulated INT, relreplident TEXT, \
         relispartition INT, relrewrite INT, relacl TEXT, reloptions TEXT, relpartbound TEXT",
    ),
    (
        "pg_attribute",
        "attrelid INT, attname TEXT, atttypid INT, attnum INT, attlen INT, atttypmod INT, attnotnull TEXT, atthasdef INT, attidentity TEXT, attgenerated TEXT, \
         attisdropped INT, attcollation INT, attcompression TEXT, attstattarget INT, attstorage TEXT, attfdwoptions TEXT, attacl TEXT, attislocal INT, attinhcount INT",
    ),
    (
        "pg_type",
        "oid INT, typname TEXT, typnamespace INT, typtype TEXT, typrelid INT, typelem INT, typcollation INT, typarray INT, typbasetype INT, typdelim TEXT",
    ),
    (
        "pg_database",
        "oid INT, datname TEXT, datdba INT, encoding INT, datlocprovider TEXT, datcollate TEXT, datctype TEXT, daticulocale TEXT, datlocale TEXT, daticurules TEXT, datacl TEXT, datallowconn INT, datistemplate INT, dattablespace INT DEFAULT 1663",
    ),
    (
        "pg_roles",
        "oid INT, rolname TEXT, rolsuper TEXT, rolinherit TEXT, rolcreaterole TEXT, rolcreatedb TEXT, rolcanlogin TEXT, rolconnlimit INT, rolvaliduntil TEXT, rolreplication TEXT, rolbypassrls TEXT",
    ),
    ("pg_tablespace", "oid INT, spcname TEXT"),
    ("pg_am", "oid INT, amname TEXT, amtype TEXT"),
    ("pg_attrdef", "oid INT, adrelid INT, adnum INT, adbin TEXT"),
    ("pg_collation", "oid INT, collname TEXT, collnamespace INT"),
    (
        "pg_index",
        "indexrelid INT, indrelid INT, indisprimary INT, indisunique INT, indisclustered INT, indisvalid INT, indisreplident INT, indkey TEXT",
    ),
    (
        "pg_constraint",
        "oid INT, conname TEXT, conrelid INT, confrelid INT, conindid INT, contype TEXT, conparentid INT, condeferrable INT, condeferred INT, conkey TEXT, connamespace INT",
    ),
    (
        "pg_inherits",
        "inhrelid INT, inhparent INT, inhseqno INT, inhdetachpending INT",
    ),
    (
        "pg_policy",
        "oid INT, polname TEXT, polrelid INT, polcmd TEXT, polpermissive INT, polroles TEXT, polqual TEXT, polwithcheck TEXT",
    ),
    (
        "pg_statistic_ext",
        "oid INT, stxrelid INT, stxnamespace INT, stxname TEXT, stxkind TEXT, stxstattarget INT",
    ),
    ("pg_publication", "oid INT, pubname TEXT, puballtables INT"),
    (
        "pg_publication_rel",
        "oid INT, prpubid INT, prrelid INT, prqual TEXT, prattrs TEXT",
    ),
    (
        "pg_publication_namespace",
        "oid INT, pnpubid INT, pnnspid INT",
    ),
    (
        "pg_trigger",
        "oid INT, tgname TEXT, tgrelid INT, tgenabled TEXT, tgisinternal INT, tgparentid INT",
    ),
    (
        "pg_rewrite",
        "oid INT, rulename TEXT, ev_class INT, ev_type TEXT, ev_enabled TEXT",
    ),
    (
        "pg_description",
        "objoid INT, classoid INT, objsubid INT, description TEXT",
    ),
    (
        "pg_foreign_table",
        "ftrelid INT, ftserver INT, ftoptions TEXT",
    ),
    ("pg_foreign_server", "oid INT, srvname TEXT"),
    (
        "pg_proc",
        "oid INT, proname TEXT, pronamespace INT, prokind TEXT, prorettype INT",
    ),
    (
        "pg_auth_members",
        "roleid INT, member INT, grantor INT, admin_option INT",
    ),
];

/// Whether a statement may read the catalog.
pub(crate) fn is_named(sql: &str) -> bool {
    sql.to_ascii_lowercase().contains("pg_")
}

/// Whether `name`, in lower case, is a table of the catalog.
pub(crate) fn has_table(name: &str) -> bool {
    TABLES.iter().any(|(table, _)| *table == name)
}

/// The names and arguments of the functions that the admin ports add to SQLite, for `\df`. All return text.
const FUNCTIONS: [(&str, &str); 3] = [
    ("caching_sha2_password", "password text [, salt text]"),
    ("from_unixtime", "seconds bigint"),
    ("mysql_native_password", "password text"),
];

/// A table of the admin interface.
pub(crate) struct Relation {
    pub(crate) schema: &'static str,
    pub(crate) name: String,
    /// The CREATE TABLE statement.
    pub(crate) definition: String,
}

/// Creates the catalog in the attached schema `pg_catalog`, with the rows that the statement `sql` needs. If several
/// `tables` share a name, only the first is visible without a schema.
pub(crate) fn create(
    connection: &Connection,
    tables: &[Relation],
    sql: &str,
) -> Result<(), EngineError> {
    for (name, columns) in TABLES {
        connection.execute_batch(&format!("CREATE TABLE pg_catalog.{name} ({columns})"))?;
    }
    connection.execute_batch(
        "INSERT INTO pg_catalog.pg_namespace VALUES (11, 'pg_catalog', 10, NULL), (2200, 'main', 10, NULL);
         INSERT INTO pg_catalog.pg_type (oid, typname, typnamespace, typtype, typcollation) VALUES (25, 'text', 11, 'b', 100), (20, 'int8', 11, 'b', 0);
         INSERT INTO pg_catalog.pg_collation VALUES (100, 'default', 11);
         INSERT INTO pg_catalog.pg_database (oid, datname, datdba, encoding, datlocprovider, datcollate, datctype, datallowconn, datistemplate)
             VALUES (1, 'main', 10, 6, 'c', 'C', 'C', 1, 0);
         INSERT INTO pg_catalog.pg_roles VALUES (10, 'admin', 't', 't', 'f', 'f', 't', -1, NULL, 'f', 'f');
         INSERT INTO pg_catalog.pg_tablespace VALUES (1663, 'pg_default');
         INSERT INTO pg_catalog.pg_am VALUES (2, 'heap', 't');",
    )?;
    for (oid, (name, _)) in (0_i64..).zip(FUNCTIONS) {
        connection.execute(
            "INSERT INTO pg_catalog.pg_proc VALUES (?1, ?2, 2200, 'f', 25)",
            (oid, name),
        )?;
    }
    let scratch = sql
        .to_ascii_lowercase()
        .contains("pg_attr")
        .then(Connection::open_in_memory)
        .transpose()?;
    let mut names = HashSet::new();
    let mut visible = HashSet::new();
    for (oid, table) in (FIRST_OID..).zip(tables) {
        add_class(connection, oid, table)?;
        if let Some(scratch) = &scratch {
            add_columns(connection, scratch, oid, table)?;
        }
        if names.insert(&table.name) {
            visible.insert(oid);
        }
    }
    functions(connection, visible)
}

fn add_class(connection: &Connection, oid: i64, table: &Relation) -> Result<(), EngineError> {
    connection
        .prepare_cached(
            "INSERT OR IGNORE INTO pg_catalog.pg_namespace (nspname, nspowner) VALUES (?1, 10)",
        )?
        .execute([table.schema])?;
    let sql = "INSERT INTO pg_catalog.pg_class (oid, relname, relnamespace, relowner, relam, reltoastrelid, reloftype, reltablespace, \
               relhasindex, relpersistence, relkind, relchecks, relhasrules, relhastriggers, relrowsecurity, relforcerowsecurity, \
               relreplident, relispartition) \
               SELECT ?1, ?2, oid, 10, 2, 0, 0, 0, 0, 'p', 'r', 0, 0, 0, 0, 0, 'd', 0 FROM pg_catalog.pg_namespace WHERE nspname = ?3";
    connection
        .prepare_cached(sql)?
        .execute((oid, &table.name, table.schema))?;
    Ok(())
}

/// Adds a table's columns. SQLite parses the definition in the empty database `scratch`.
fn add_columns(
    connection: &Connection,
    scratch: &Connection,
    oid: i64,
    table: &Relation,
) -> Result<(), EngineError> {
    let undone = scratch.unchecked_transaction()?;
    undone.execute_batch(&table.definition)?;
    let sql = r#"SELECT cid + 1, name, iif(type LIKE '%INT%', 20, 25), iif("notnull", 't', 'f'), dflt_value FROM pragma_table_info(?1)"#;
    for column in undone
        .prepare(sql)?
        .query_map([&table.name], |row| row.try_into())?
    {
        let (number, name, kind, not_null, default): (i64, String, i64, String, Option<String>) =
            column?;
        let sql = "INSERT INTO pg_catalog.pg_attribute (attrelid, attnum, attname, atttypid, attnotnull, atthasdef, atttypmod, \
                   attidentity, attgenerated, attisdropped, attcollation, attcompression, attstorage) \
                   VALUES (?1, ?2, ?3, ?4, ?5, ?6, -1, '', '', 0, 0, '', 'x')";
        connection.prepare_cached(sql)?.execute((
            oid,
            number,
            name,
            kind,
            not_null,
            default.is_some(),
        ))?;
        if default.is_some() {
            connection
                .prepare_cached("INSERT INTO pg_catalog.pg_attrdef VALUES (0, ?1, ?2, ?3)")?
                .execute((oid, number, default))?;
        }
    }
    Ok(())
}

/// Registers simplified versions of the functions of `pg_catalog`.
fn functions(connection: &Connection, visible: HashSet<i64>) -> Result<(), EngineError> {
    let flags = FunctionFlags::SQLITE_UTF8;
    connection.create_scalar_function("pg_table_is_visible", 1, flags, move |call| {
        Ok(visible.contains(&call.get::<i64>(0)?))
    })?;
    for name in [
        "pg_type_is_visible",
        "pg_function_is_visible",
        "has_table_privilege",
        "has_schema_privilege",
        "has_database_privilege",
        "pg_has_role",
    ] {
        connection.create_scalar_function(name, -1, flags, |_| Ok(true))?;
    }
    for (name, arguments) in [("quote_ident", 1), ("pg_get_expr", 2), ("pg_get_expr", 3)] {
        connection
            .create_scalar_function(name, arguments, flags, |call| call.get::<Option<String>>(0))?;
    }
    connection.create_scalar_function("pg_get_function_result", 1, flags, |_| Ok("text"))?;
    connection.create_scalar_function("pg_get_function_arguments", 1, flags, |call| {
        Ok(FUNCTIONS
            .get(usize::from(call.get::<u16>(0)?))
            .map(|(_, arguments)| *arguments))
    })?;
    connection.create_scalar_function("pg_get_userbyid", -1, flags, |_| Ok("admin".to_owned()))?;
    connection.create_scalar_function("format_type", 2, flags, |call| {
        Ok(if call.get::<i64>(0).is_ok_and(|oid| oid == 20) {
            "bigint"
        } else {
            "text"
        })
    })?;
    connection
        .create_scalar_function("pg_encoding_to_char", -1, flags, |_| Ok("UTF8".to_owned()))?;
    for name in [
        "pg_size_pretty",
        "pg_table_size",
        "pg_database_size",
        "obj_description",
        "col_description",
        "shobj_description",
        "pg_get_indexdef",
        "pg_get_constraintdef",
        "array_to_string",
        "array_upper",
        "array_length",
        "string_agg",
        "pg_get_viewdef",
        "pg_get_partkeydef",
        "pg_relation_is_publishable",
        "pg_get_statisticsobjdef_columns",
        "to_regclass",
    ] {
        connection.create_scalar_function(name, -1, flags, |_| Ok(None::<String>))?;
    }
    connection.create_scalar_function("current_schema", 0, flags, |_| Ok("main".to_owned()))?;
    Ok(())
}
