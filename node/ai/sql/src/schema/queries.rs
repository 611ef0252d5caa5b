//! The statements that describe schemas. Each part has the same columns on every kind of server.

use crate::connection::Family;

/// A part of a description. Each row of a part begins with the schema and the table; each variant
/// lists the columns that follow.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Part {
    /// Kind, engine, rows, data bytes, index bytes, created, updated, comment, and on PostgreSQL
    /// whether row-level security applies.
    Tables,
    /// Name, type, base type, nullable, default, extra, character set, collation, comment, and
    /// on PostgreSQL the labels of an enum as JSON and the type behind a domain.
    Columns,
    /// A row for each column: name, unique, primary, method, cardinality, predicate, column,
    /// prefix, descending.
    Indexes,
    /// A row for each column: name, column, the parent's schema, table and column, on update, on
    /// delete.
    ForeignKeys,
    /// Name, condition.
    Checks,
    /// A view's definition.
    Definitions,
    /// The schema and name of each table that a view reads.
    Dependencies,
    /// Kind, signature, comment, definition. The routine's name stands in place of the table.
    Routines,
}

/// A statement in which `{filter}` stands for a condition on the expressions `schema` and `table`.
#[derive(Clone, Copy)]
pub(super) struct Query {
    pub(super) text: &'static str,
    pub(super) schema: &'static str,
    pub(super) table: &'static str,
    /// A further condition, which keeps the tables that lists show.
    pub(super) listed: &'static str,
    /// Whether `schema` and `table` name the parent of the tables that the statement finds.
    pub(super) is_by_parent: bool,
}

/// Lists leave out a partition, unless the account cannot read the table that it is part of.
const PGSQL_LISTED: &str = "
  AND NOT (c.relispartition AND has_any_column_privilege(pg_partition_root(c.oid), 'SELECT'))";

/// Name, character set, collation and comment of every schema that the account may use.
pub(super) fn schemas(family: Family) -> &'static str {
    match family {
        Family::Mysql | Family::Mariadb => {
            "SELECT SCHEMA_NAME, DEFAULT_CHARACTER_SET_NAME, DEFAULT_COLLATION_NAME, NULL
             FROM information_schema.SCHEMATA"
        }
        Family::Pgsql => {
            "SELECT nspname, NULL, NULL, obj_description(oid, 'pg_namespace')
             FROM pg_namespace WHERE has_schema_privilege(oid, 'USAGE')"
        }
        Family::Sqlite => "SELECT current_schema(), NULL, NULL, NULL",
    }
}

/// The statement for `part`; `None` if this kind of server does not expose the part.
pub(super) fn query(family: Family, part: Part) -> Option<Query> {
    let (text, schema, table) = match (family, part) {
        (Family::Pgsql, Part::Routines) => (pgsql(part), "n.nspname", "c.name"),
        (Family::Pgsql, _) => (pgsql(part), "n.nspname", "c.relname"),
        (Family::Sqlite, _) => (sqlite(part)?, "current_schema()", "t.name"),
        (Family::Mariadb, Part::ForeignKeys) => (MARIADB_KEYS, "t.TABLE_SCHEMA", "t.TABLE_NAME"),
        (Family::Mariadb, Part::Checks) => (MARIADB_CHECKS, "CONSTRAINT_SCHEMA", "TABLE_NAME"),
        (Family::Mariadb, Part::Dependencies) => return None,
        (_, Part::Dependencies) => (mysql(part), "VIEW_SCHEMA", "VIEW_NAME"),
        _ => (mysql(part), "t.TABLE_SCHEMA", "t.TABLE_NAME"),
    };
    let listed = match family {
        Family::Pgsql if part != Part::Routines => PGSQL_LISTED,
        Family::Mariadb if part == Part::Tables => " AND TABLE_TYPE <> 'SEQUENCE'",
        _ => "",
    };
    Some(Query {
        text,
        schema,
        table,
        listed,
        is_by_parent: false,
    })
}

/// The statement for the schema and name of each table. It opens no table on MariaDB.
pub(super) fn names(family: Family) -> Query {
    let (text, schema, table, listed) = match family {
        Family::Mysql | Family::Mariadb => (
            "SELECT TABLE_SCHEMA, TABLE_NAME FROM information_schema.TABLES WHERE {filter}",
            "TABLE_SCHEMA",
            "TABLE_NAME",
            "",
        ),
        Family::Pgsql => (
            "SELECT n.nspname, c.relname
             FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
             WHERE c.relkind IN ('r', 'v', 'm', 'f', 'p') AND has_schema_privilege(n.oid, 'USAGE')
               AND has_any_column_privilege(c.oid, 'SELECT') AND {filter}",
            "n.nspname",
            "c.relname",
            PGSQL_LISTED,
        ),
        Family::Sqlite => (
            "SELECT current_schema(), t.name FROM sqlite_schema t
             WHERE t.type IN ('table', 'view') AND t.name NOT GLOB 'sqlite_*' AND {filter}",
            "current_schema()",
            "t.name",
            "",
        ),
    };
    Query {
        text,
        schema,
        table,
        listed,
        is_by_parent: false,
    }
}

/// The statement for foreign keys, filtered by their parent.
pub(super) fn referrers(family: Family) -> Option<Query> {
    let (schema, table) = match family {
        Family::Mysql => ("t.REFERENCED_TABLE_SCHEMA", "t.REFERENCED_TABLE_NAME"),
        // To find children in other schemas, MariaDB would open every table of the server.
        Family::Mariadb => ("t.TABLE_SCHEMA", "t.REFERENCED_TABLE_NAME"),
        Family::Pgsql => ("pn.nspname", "p.relname"),
        Family::Sqlite => ("current_schema()", "k.\"table\""),
    };
    query(family, Part::ForeignKeys).map(|query| Query {
        schema,
        table,
        is_by_parent: true,
        ..query
    })
}

/// MariaDB shows `REFERENTIAL_CONSTRAINTS` only to accounts that can write.
const MARIADB_KEYS: &str = "
SELECT TABLE_SCHEMA, TABLE_NAME, CONSTRAINT_NAME, COLUMN_NAME, REFERENCED_TABLE_SCHEMA,
  REFERENCED_TABLE_NAME, REFERENCED_COLUMN_NAME, NULL, NULL
FROM information_schema.KEY_COLUMN_USAGE t
WHERE REFERENCED_TABLE_NAME IS NOT NULL AND {filter} ORDER BY CONSTRAINT_NAME, ORDINAL_POSITION";

const MARIADB_CHECKS: &str = "
SELECT CONSTRAINT_SCHEMA, TABLE_NAME, CONSTRAINT_NAME, CHECK_CLAUSE
FROM information_schema.CHECK_CONSTRAINTS WHERE {filter} ORDER BY CONSTRAINT_NAME";

fn mysql(part: Part) -> &'static str {
    match part {
        Part::Tables => {
            "SELECT TABLE_SCHEMA, TABLE_NAME,
               CASE WHEN TABLE_TYPE LIKE '%VIEW' THEN 'v'
                 WHEN CREATE_OPTIONS LIKE '%partitioned%' THEN 'p' ELSE 'r' END,
               ENGINE, TABLE_ROWS, DATA_LENGTH, INDEX_LENGTH, CREATE_TIME, UPDATE_TIME,
               CASE WHEN TABLE_TYPE NOT LIKE '%VIEW' THEN TABLE_COMMENT END
             FROM information_schema.TABLES t WHERE {filter}"
        }
        Part::Columns => {
            "SELECT TABLE_SCHEMA, TABLE_NAME, COLUMN_NAME, COLUMN_TYPE, DATA_TYPE,
               IS_NULLABLE = 'YES', COLUMN_DEFAULT, EXTRA, CHARACTER_SET_NAME, COLLATION_NAME,
               COLUMN_COMMENT
             FROM information_schema.COLUMNS t WHERE {filter} ORDER BY ORDINAL_POSITION"
        }
        Part::Indexes => {
            "SELECT TABLE_SCHEMA, TABLE_NAME, INDEX_NAME, NON_UNIQUE = 0, INDEX_NAME = 'PRIMARY',
               INDEX_TYPE, CARDINALITY, NULL, COLUMN_NAME, SUB_PART, COLLATION = 'D'
             FROM information_schema.STATISTICS t WHERE {filter} ORDER BY INDEX_NAME, SEQ_IN_INDEX"
        }
        Part::ForeignKeys => {
            "SELECT t.TABLE_SCHEMA, t.TABLE_NAME, t.CONSTRAINT_NAME, t.COLUMN_NAME,
               t.REFERENCED_TABLE_SCHEMA, t.REFERENCED_TABLE_NAME, t.REFERENCED_COLUMN_NAME,
               r.UPDATE_RULE, r.DELETE_RULE
             FROM information_schema.KEY_COLUMN_USAGE t
             LEFT JOIN information_schema.REFERENTIAL_CONSTRAINTS r
               ON r.CONSTRAINT_SCHEMA = t.TABLE_SCHEMA AND r.CONSTRAINT_NAME = t.CONSTRAINT_NAME
             WHERE t.REFERENCED_TABLE_NAME IS NOT NULL AND {filter}
             ORDER BY t.CONSTRAINT_NAME, t.ORDINAL_POSITION"
        }
        Part::Checks => {
            "SELECT t.TABLE_SCHEMA, t.TABLE_NAME, t.CONSTRAINT_NAME, c.CHECK_CLAUSE
             FROM information_schema.TABLE_CONSTRAINTS t
             JOIN information_schema.CHECK_CONSTRAINTS c
               ON c.CONSTRAINT_SCHEMA = t.TABLE_SCHEMA AND c.CONSTRAINT_NAME = t.CONSTRAINT_NAME
             WHERE t.CONSTRAINT_TYPE = 'CHECK' AND {filter} ORDER BY t.CONSTRAINT_NAME"
        }
        Part::Definitions => {
            "SELECT TABLE_SCHEMA, TABLE_NAME, VIEW_DEFINITION
             FROM information_schema.VIEWS t WHERE {filter}"
        }
        Part::Dependencies => {
            "SELECT VIEW_SCHEMA, VIEW_NAME, TABLE_SCHEMA, TABLE_NAME
             FROM information_schema.VIEW_TABLE_USAGE WHERE {filter} ORDER BY 3, 4"
        }
        Part::Routines => {
            "SELECT * FROM (
               SELECT ROUTINE_SCHEMA AS TABLE_SCHEMA, ROUTINE_NAME AS TABLE_NAME,
                 LOWER(ROUTINE_TYPE) AS kind, CONCAT('RETURNS ', DTD_IDENTIFIER) AS signature,
                 ROUTINE_COMMENT, ROUTINE_DEFINITION
               FROM information_schema.ROUTINES
               UNION ALL
               SELECT TRIGGER_SCHEMA, TRIGGER_NAME, 'trigger',
                 CONCAT(ACTION_TIMING, ' ', EVENT_MANIPULATION, ' ON ', EVENT_OBJECT_TABLE), NULL,
                 ACTION_STATEMENT
               FROM information_schema.TRIGGERS
             ) t WHERE {filter} ORDER BY 2, 3"
        }
    }
}

/// Reads `pg_catalog`, because `information_schema` hides constraints from an account that only
/// reads.
fn pgsql(part: Part) -> &'static str {
    match part {
        // Row-level security applies to a view's tables as it does to the view's owner, or with
        // `security_invoker` to the account.
        Part::Tables => {
            "WITH RECURSIVE limited(id, is_view) AS (
               SELECT oid, false FROM pg_class WHERE relrowsecurity
               UNION
               SELECT v.oid, true FROM limited l JOIN pg_class t ON t.oid = l.id
               JOIN pg_depend d ON d.refclassid = 'pg_class'::regclass AND d.refobjid = l.id
                 AND d.classid = 'pg_rewrite'::regclass
               JOIN pg_rewrite r ON r.oid = d.objid AND r.ev_type = '1'
               JOIN pg_class v ON v.oid = r.ev_class AND v.relkind = 'v'
               JOIN pg_roles o ON o.oid = v.relowner
               WHERE l.is_view OR CASE
                 WHEN (SELECT option_value::boolean FROM pg_options_to_table(v.reloptions)
                   WHERE option_name = 'security_invoker') THEN row_security_active(t.oid)
                 ELSE NOT (o.rolsuper OR o.rolbypassrls)
                   AND (t.relforcerowsecurity OR NOT pg_has_role(o.oid, t.relowner, 'USAGE')) END)
             SELECT n.nspname, c.relname, c.relkind, NULL,
               CASE WHEN c.relkind <> 'v' AND c.reltuples >= 0 THEN c.reltuples::bigint END,
               CASE WHEN c.relkind IN ('r', 'm')
                 THEN c.relpages * current_setting('block_size')::bigint END,
               (SELECT sum(x.relpages) * current_setting('block_size')::bigint
                FROM pg_index i JOIN pg_class x ON x.oid = i.indexrelid WHERE i.indrelid = c.oid),
               NULL, NULL, obj_description(c.oid, 'pg_class'),
               row_security_active(c.oid) OR c.oid IN (SELECT id FROM limited WHERE is_view)
             FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
             WHERE c.relkind IN ('r', 'v', 'm', 'f', 'p')
               AND has_any_column_privilege(c.oid, 'SELECT') AND {filter}"
        }
        // Domains and arrays have the labels of the enum that they are made of. A domain may
        // be made of other domains, and of arrays of them. `behind` keeps the deepest type of each
        // in one row: a second join with a recursive query would cost seconds of JIT compilation.
        Part::Columns => {
            "WITH RECURSIVE enums(id, labels) AS (
               SELECT enumtypid, array_to_json((array_agg(enumlabel ORDER BY enumsortorder))[1:500])
               FROM pg_enum GROUP BY enumtypid
               UNION ALL
               SELECT t.oid, labels FROM enums JOIN pg_type t ON greatest(typbasetype, typelem) = id
             ), domains(id, base, typmod, brackets, depth) AS (
               SELECT oid, typbasetype, typtypmod, ''::text, 0 FROM pg_type WHERE typtype = 'd'
               UNION ALL
               SELECT typarray, oid, -1, '[]', 0 FROM pg_type WHERE typtype = 'd'
               UNION ALL
               SELECT id, greatest(t.typbasetype, t.typelem), t.typtypmod,
                 CASE t.typtype WHEN 'd' THEN brackets ELSE '[]' END, depth + 1
               FROM domains JOIN pg_type t ON t.oid = base
               WHERE t.typtype = 'd' OR t.typelem IN (SELECT oid FROM pg_type WHERE typtype = 'd')
             ), behind(types) AS (
               SELECT jsonb_object_agg(id, ARRAY[format_type(base, NULL) || brackets,
                 format_type(base, typmod) || brackets] ORDER BY depth) FROM domains)
             SELECT n.nspname, c.relname, a.attname, format_type(a.atttypid, a.atttypmod),
               coalesce((TABLE behind) -> a.atttypid::text ->> 0, format_type(a.atttypid, NULL)),
               NOT a.attnotnull, pg_get_expr(d.adbin, d.adrelid),
               CASE WHEN a.attidentity <> '' THEN 'identity'
                 WHEN a.attgenerated <> '' THEN 'generated' END,
               NULL, NULL, col_description(c.oid, a.attnum), e.labels,
               (TABLE behind) -> a.atttypid::text ->> 1
             FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
             JOIN pg_attribute a ON a.attrelid = c.oid AND a.attnum > 0 AND NOT a.attisdropped
             LEFT JOIN pg_attrdef d ON d.adrelid = c.oid AND d.adnum = a.attnum
             LEFT JOIN enums e ON e.id = a.atttypid
             WHERE c.relkind IN ('r', 'v', 'm', 'f', 'p')
               AND has_column_privilege(c.oid, a.attnum, 'SELECT') AND {filter}
             ORDER BY a.attnum"
        }
        Part::Indexes => {
            "SELECT n.nspname, c.relname, x.relname, i.indisunique, i.indisprimary, m.amname, NULL,
               pg_get_expr(i.indpred, c.oid),
               coalesce(a.attname::text, pg_get_indexdef(x.oid, k + 1, true)), NULL,
               i.indoption[k] & 1 = 1
             FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
             JOIN pg_index i ON i.indrelid = c.oid JOIN pg_class x ON x.oid = i.indexrelid
             JOIN pg_am m ON m.oid = x.relam CROSS JOIN generate_series(0, i.indnkeyatts - 1) k
             LEFT JOIN pg_attribute a ON a.attrelid = c.oid AND a.attnum = i.indkey[k]
             WHERE i.indisvalid AND {filter} ORDER BY x.relname, k"
        }
        // Partitions are not listed, so their foreign keys count for the partitioned table, each
        // distinct key once. Columns are compared by name, because a partition may have them in
        // another order. A partition that is asked for by name has its own and its inherited keys.
        Part::ForeignKeys => {
            "SELECT nspname, relname, name, k.child, parent_schema, parent_table, k.parent,
               confupdtype, confdeltype
             FROM (
               SELECT n.nspname, c.relname, pn.nspname AS parent_schema, p.relname AS parent_table,
                 CASE WHEN h.relispartition THEN h.relname || '.' ELSE '' END || o.conname AS name,
                 o.confupdtype, o.confdeltype, x.children, x.parents, h.relispartition,
                 row_number() OVER (PARTITION BY c.oid, p.oid, x.children, x.parents
                   ORDER BY h.relispartition, h.relname, o.conname) AS nth
               FROM pg_constraint o JOIN pg_class h ON h.oid = o.conrelid
               CROSS JOIN LATERAL (SELECT h.oid UNION SELECT pg_partition_root(h.oid)::oid) r(id)
               JOIN pg_class c ON c.oid = r.id
               JOIN pg_namespace n ON n.oid = c.relnamespace
               JOIN pg_class p ON p.oid = o.confrelid JOIN pg_namespace pn ON pn.oid = p.relnamespace
               CROSS JOIN LATERAL (
                 SELECT array_agg(a.attname ORDER BY place), array_agg(pa.attname ORDER BY place)
                 FROM unnest(o.conkey, o.confkey) WITH ORDINALITY k(child, parent, place)
                 JOIN pg_attribute a ON a.attrelid = h.oid AND a.attnum = k.child
                 JOIN pg_attribute pa ON pa.attrelid = p.oid AND pa.attnum = k.parent
               ) x(children, parents)
               WHERE o.contype = 'f'
                 AND (o.conparentid = 0 OR c.relispartition AND NOT p.relispartition)
                 AND has_any_column_privilege(c.oid, 'SELECT') AND {filter}
             ) o CROSS JOIN unnest(children, parents) WITH ORDINALITY k(child, parent, place)
             WHERE nth = 1 OR NOT relispartition ORDER BY name, k.place"
        }
        Part::Checks => {
            "SELECT n.nspname, c.relname, o.conname, pg_get_expr(o.conbin, c.oid, true)
             FROM pg_constraint o JOIN pg_class c ON c.oid = o.conrelid
             JOIN pg_namespace n ON n.oid = c.relnamespace
             WHERE o.contype = 'c' AND {filter} ORDER BY o.conname"
        }
        Part::Definitions => {
            "SELECT n.nspname, c.relname, pg_get_viewdef(c.oid, true)
             FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
             WHERE c.relkind IN ('v', 'm') AND {filter}"
        }
        Part::Dependencies => {
            "SELECT DISTINCT n.nspname, c.relname, pn.nspname, p.relname
             FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
             JOIN pg_rewrite r ON r.ev_class = c.oid
             JOIN pg_depend d ON d.classid = 'pg_rewrite'::regclass AND d.objid = r.oid
               AND d.refclassid = 'pg_class'::regclass AND d.refobjid <> c.oid
             JOIN pg_class p ON p.oid = d.refobjid JOIN pg_namespace pn ON pn.oid = p.relnamespace
             WHERE c.relkind IN ('v', 'm') AND {filter} ORDER BY 3, 4"
        }
        Part::Routines => {
            "SELECT n.nspname, c.name, c.kind, c.signature, c.comment, c.definition FROM (
               SELECT p.pronamespace AS namespace, p.proname AS name,
                 CASE p.prokind WHEN 'p' THEN 'procedure' ELSE 'function' END AS kind,
                 '(' || pg_get_function_arguments(p.oid) || ')'
                   || coalesce(' RETURNS ' || pg_get_function_result(p.oid), '') AS signature,
                 obj_description(p.oid, 'pg_proc') AS comment, p.prosrc AS definition
               FROM pg_proc p
               WHERE has_function_privilege(p.oid, 'EXECUTE') AND NOT EXISTS (SELECT FROM pg_depend d
                 WHERE d.classid = 'pg_proc'::regclass AND d.objid = p.oid AND d.deptype = 'e')
               UNION ALL
               SELECT r.relnamespace, t.tgname, 'trigger', 'ON ' || r.relname,
                 obj_description(t.oid, 'pg_trigger'), pg_get_triggerdef(t.oid)
               FROM pg_trigger t JOIN pg_class r ON r.oid = t.tgrelid
               WHERE NOT t.tgisinternal AND NOT r.relispartition
                 AND has_any_column_privilege(r.oid, 'SELECT')
             ) c JOIN pg_namespace n ON n.oid = c.namespace WHERE {filter} ORDER BY 2, 3, 4"
        }
    }
}

fn sqlite(part: Part) -> Option<&'static str> {
    Some(match part {
        Part::Tables => {
            "SELECT current_schema(), t.name, iif(t.type = 'view', 'v', 'r')
             FROM sqlite_schema t
             WHERE t.type IN ('table', 'view') AND t.name NOT GLOB 'sqlite_*' AND {filter}"
        }
        Part::Columns => {
            "SELECT current_schema(), t.name, c.name, lower(c.type),
               lower(substr(c.type, 1, instr(c.type || '(', '(') - 1)),
               c.\"notnull\" = 0 AND c.pk = 0, c.dflt_value
             FROM sqlite_schema t, pragma_table_info(t.name) c
             WHERE t.type IN ('table', 'view') AND {filter} ORDER BY c.cid"
        }
        // SQLite has no index for a primary key of one integer, so the key is read from the
        // columns.
        Part::Indexes => {
            "SELECT current_schema(), t.name, t.own, t.is_unique, t.own = 'PRIMARY', 'btree', NULL,
               NULL, t.part
             FROM (
               SELECT s.name, 'PRIMARY' AS own, 1 AS is_unique, c.name AS part, c.pk AS place
               FROM sqlite_schema s, pragma_table_info(s.name) c WHERE s.type = 'table' AND c.pk
               UNION ALL
               SELECT s.name, i.name, i.\"unique\", c.name, c.seqno
               FROM sqlite_schema s, pragma_index_list(s.name) i, pragma_index_info(i.name) c
               WHERE s.type = 'table' AND i.origin <> 'pk'
             ) t WHERE {filter} ORDER BY t.own, t.place"
        }
        Part::ForeignKeys => {
            "SELECT current_schema(), t.name, t.name || '_fk_' || k.id, k.\"from\",
               current_schema(), k.\"table\",
               coalesce(k.\"to\", (SELECT name FROM pragma_table_info(k.\"table\") WHERE pk = k.seq + 1)),
               k.on_update, k.on_delete
             FROM sqlite_schema t, pragma_foreign_key_list(t.name) k
             WHERE t.type = 'table' AND {filter} ORDER BY k.id, k.seq"
        }
        Part::Definitions => {
            "SELECT current_schema(), t.name, t.sql FROM sqlite_schema t
             WHERE t.type = 'view' AND {filter}"
        }
        Part::Checks | Part::Dependencies | Part::Routines => return None,
    })
}
