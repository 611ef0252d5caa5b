//! Turns the rows of `objects.sql` and `carriers.sql` into a catalog. Pure functions.
//!
//! A text has only names, so it reaches all objects of a name. A stored tree has OIDs, and reaches
//! only the objects that it means. Casts, domains and most operators have no name in either. They
//! stand behind the *carriers* of their types: the types and tables that can yield such a value.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use quorumsql_config::Protocol;
use quorumsql_wire::sql::{
    Code, FIRST_USER_OID, Lifelong, NameKey, Suspect, is_pgsql_builtin, note_pgsql_call,
    note_pgsql_fields, read_pgsql_code, selects_into_table,
};

use crate::sharing::accounts::Rows;
use crate::sharing::catalog::{Catalog, Schema};
use crate::sharing::dependents::Dependents;
use crate::sharing::graph::READ_BY_STRING;
use crate::sharing::object::{Object, Runs};

/// Libraries among [`LIBRARIES`] whose functions use the tables, or run the SQL, that their
/// arguments name.
const SQL_LIBRARIES: [&str; 4] = ["libpgrouting", "pgxml", "refint", "tablefunc"];

/// The commands that evaluate the expressions of indexes in tables that they do not name.
const MAINTENANCE: [&str; 5] = ["analyse", "analyze", "cluster", "reindex", "vacuum"];

/// Libraries whose C functions leave no session state: PostgreSQL's `contrib` and other common
/// extensions. `dblink` is left out on purpose.
const LIBRARIES: &str = "_int,address_standardizer,adminpack,amcheck,autoinc,bloom,btree_gin,btree_gist,citext,cube,\
    dict_int,dict_xsyn,earthdistance,file_fdw,fuzzystrmatch,hstore,insert_username,libpgrouting,lo,ltree,moddatetime,\
    old_snapshot,pageinspect,pg_buffercache,pg_cron,pg_freespacemap,pg_prewarm,pg_stat_statements,pg_surgery,pg_trgm,\
    pg_uuidv7,pg_visibility,pg_walinspect,pgaudit,pgcrypto,pgrowlocks,pgstattuple,pgxml,plpgsql,postgis,postgis_raster,\
    postgis_topology,postgres_fdw,refint,seg,sslinfo,tablefunc,tcn,timescaledb,tsm_system_rows,tsm_system_time,unaccent,\
    uuid-ossp,vector";

/// Libraries among [`LIBRARIES`] whose `VOLATILE` functions change tables or files.
const WRITING_LIBRARIES: [&str; 4] = ["adminpack", "pg_cron", "postgis_topology", "refint"];

/// The tables that PostGIS's topology and geocoder read.
const POSTGIS_TABLES: &str = "edge edge_data face layer node relation topology addr addrfeat county \
    county_lookup countysub_lookup cousub direction_lookup edges faces featnames geocode_settings \
    geocode_settings_default place place_lookup secondary_unit_lookup state state_lookup \
    street_type_lookup zcta5 zip_lookup zip_lookup_all zip_lookup_base zip_state zip_state_loc";

/// The names and OIDs of each type's carriers.
type Carriers = HashMap<u32, Vec<NameKey>>;

pub(super) fn catalog(rows: &Rows, carriers: &Rows, pairs: &Rows, account: String) -> Catalog {
    let carriers = parse_carriers(carriers);
    let mut objects = Vec::new();
    let mut has_cached_sequence = false;
    let mut planned = Vec::new();
    let mut settings = BTreeSet::new();
    for row in rows.iter().filter_map(|row| Row::parse(row)) {
        if row.kind == "cache" {
            has_cached_sequence = true;
            continue;
        }
        let object = row.object(&carriers);
        settings.extend(row.custom_settings(&object.code));
        planned.extend(row.is_planned_code().then(|| own_key(&object)));
        objects.extend((row.kind == "view").then(|| object.written_through()));
        if row.kind == "field" || row.language == "c" && row.looks_built_in() {
            objects.push(row.signature());
        }
        if row.goes_by_type(&object.code) {
            objects.push(row.reads_of_postgis());
        }
        objects.push(object);
    }
    let schemas = BTreeMap::from([("".into(), Schema::default())]);
    let mut catalog = Catalog::new(Protocol::Pgsql, &objects, schemas);
    (catalog.account, catalog.has_cached_sequence) = (account, has_cached_sequence);
    catalog.settings = settings;
    catalog.dependents = dependents(&objects, pairs);
    catalog.planned_code = if planned.is_empty() {
        Some(HashSet::new())
    } else {
        catalog.dependents.reaching(planned)
    };
    catalog
}

/// The OIDs that the objects in `rows` use.
pub(super) fn references(rows: &Rows) -> BTreeSet<u32> {
    let rows = rows.iter().filter_map(|row| Row::parse(row));
    rows.flat_map(|row| oids(row.references)).collect()
}

/// The name by which [`Dependents`] knows an object.
fn own_key(object: &Object) -> NameKey {
    NameKey::of(object.key.as_deref().unwrap_or(&object.label).as_bytes())
}

/// Joins the ways through `objects` with the rows of `dependents.sql`.
fn dependents(objects: &[Object], pairs: &Rows) -> Dependents {
    let key = |name: &str| NameKey::of(name.as_bytes());
    let mut dependents = Dependents::default();
    // TRUNCATE … CASCADE follows foreign keys of every kind.
    for word in [&READ_BY_STRING[..], &MAINTENANCE, &["cascade"]].concat() {
        dependents.add(key(word), None);
    }
    for row in pairs {
        if let [user, used, ids] = &row[..] {
            for user in oids(ids).map(NameKey::of_oid).chain([key(user)]) {
                dependents.add(user, Some(key(used)));
            }
        }
    }
    for object in objects {
        let own = own_key(object);
        let ids = object.oids.iter().copied().map(NameKey::of_oid);
        for user in ids.chain(object.behind.iter().copied()) {
            dependents.add(user, Some(own));
        }
        // The carriers of a type are known only while its code has effects.
        if object.runs.is_some() && (object.behind.is_empty() || !object.types.is_empty()) {
            dependents.hidden.insert(own);
        }
        match object.code.names.keys() {
            Some(names) => names
                .iter()
                .for_each(|used| dependents.add(own, Some(*used))),
            None => dependents.add(own, None),
        }
    }
    dependents
}

fn parse_carriers(rows: &Rows) -> Carriers {
    let mut carriers = Carriers::new();
    for row in rows {
        if let [carried, id, relation, name] = &row[..]
            && let Ok(carried) = carried.parse()
        {
            let keys = carriers.entry(carried).or_default();
            keys.push(NameKey::of(name.as_bytes()));
            keys.extend(oids(id).chain(oids(relation)).map(NameKey::of_oid));
        }
    }
    carriers
}

/// The OIDs of user objects among the words of `text`.
fn oids(text: &str) -> impl Iterator<Item = u32> {
    let numbers = text.split(' ').filter_map(|word| word.parse().ok());
    numbers.filter(|oid| *oid >= FIRST_USER_OID)
}

/// A row of `objects.sql`.
struct Row<'r> {
    label: &'r str,
    kind: &'r str,
    id: &'r str,
    /// The name of the function or of the object's relation, or the symbol of the operator.
    word: &'r str,
    relation: &'r str,
    types: &'r str,
    is_postgis: bool,
    /// Empty unless the object is a function.
    language: &'r str,
    volatility: &'r str,
    library: &'r str,
    source: &'r str,
    names_settings: bool,
    builtins: &'r str,
    references: &'r str,
    /// The settings that a stored tree reads, with commas between them. Each is a list of bytes.
    read_settings: &'r str,
}

impl<'r> Row<'r> {
    fn parse(row: &'r [String]) -> Option<Self> {
        let mut fields = row.iter().map(String::as_str);
        Some(Self {
            label: fields.next()?,
            kind: fields.next()?,
            id: fields.next()?,
            word: fields.next()?,
            relation: fields.next()?,
            types: fields.next()?,
            is_postgis: fields.next()? == "t",
            language: fields.next()?,
            volatility: fields.next()?,
            library: library_name(fields.next()?),
            source: fields.next()?,
            names_settings: fields.next()? == "t",
            builtins: fields.next()?,
            references: fields.next()?,
            read_settings: fields.next().unwrap_or_default(),
        })
    }

    fn object(&self, carriers: &Carriers) -> Object {
        let code = self.code();
        let is_function = !self.language.is_empty();
        let is_vouched = self.is_postgis && code.effects.keeps.is_none();
        let goes_by_type = self.goes_by_type(&code);
        let is_callable = is_function && !(goes_by_type && self.kind == "overload");
        let types: Vec<_> = oids(self.types)
            .filter(|_| goes_by_type || !is_function)
            .collect();
        let mut behind: Vec<_> = oids(self.relation).map(NameKey::of_oid).collect();
        if !goes_by_type {
            behind.extend(self.words());
        }
        for oid in &types {
            behind.push(NameKey::of_oid(*oid));
            behind.extend(carriers.get(oid).into_iter().flatten());
        }
        Object {
            schema: "".into(),
            label: self.label.into(),
            key: is_callable.then(|| self.word.to_lowercase().into()),
            oids: oids(self.id).collect(),
            references: oids(self.references).collect(),
            runs: self.runs(),
            behind,
            types,
            is_vouched,
            is_procedure: false,
            is_login_trigger: self.kind == "login",
            is_immutable: self.volatility == "i",
            code,
        }
    }

    /// The custom settings that the object, which has this `code`, sets or reads by their names.
    fn custom_settings(&self, code: &Code) -> Vec<Box<str>> {
        let of_text = (code
            .effects
            .read_settings
            .iter()
            .chain(code.effects.suspects.iter()))
        .filter_map(|it| match it {
            Suspect::Setting(name) => Some(name.clone()),
            _ => None,
        });
        let of_tree = self.read_settings.split(',').map(|bytes| {
            let bytes = bytes.split(' ').filter_map(|byte| byte.parse::<u8>().ok());
            bytes
                .map(|byte| char::from(byte.to_ascii_lowercase()))
                .collect()
        });
        let names = of_text.chain(of_tree);
        names.filter(|name| name.contains('.')).collect()
    }

    /// A literal or ROW() can pass for any row, so a function is reached by its name. PostGIS's
    /// reading functions of rows are the exception: they share their names with ordinary functions
    /// and columns, such as `geometry`, and are known to leave nothing themselves.
    fn goes_by_type(&self, code: &Code) -> bool {
        let only_reads = self.kind == "overload" || self.kind == "column" && self.volatility != "v";
        self.is_postgis && code.effects.keeps.is_none() && only_reads
    }

    /// An object that leads from the name of such a function to the policies and views of its tables.
    fn reads_of_postgis(&self) -> Object {
        let mut code = Code::default();
        for table in POSTGIS_TABLES.split(' ') {
            code.names.add(table.as_bytes());
        }
        self.link_to(code)
    }

    /// An object that leads from the function's name to the types of its arguments and result.
    fn signature(&self) -> Object {
        let mut code = Code::default();
        oids(self.references).for_each(|oid| code.names.add_oid(oid));
        self.link_to(code)
    }

    /// An object through which each use of the function's name reaches the names in `code`.
    fn link_to(&self, code: Code) -> Object {
        Object {
            label: self.label.into(),
            runs: Some(Runs::Always),
            behind: self.words(),
            code,
            ..Object::default()
        }
    }

    /// See [`Catalog::may_plan_with_code`]. The IMMUTABLE of a C function is taken to be true.
    fn is_planned_code(&self) -> bool {
        match self.language {
            "" => self.label.starts_with("policy "),
            "sql" => true,
            "c" | "internal" => false,
            _ => self.volatility == "i",
        }
    }

    /// Whether the lexer takes the function for a built-in one, and so reports no call.
    fn looks_built_in(&self) -> bool {
        is_pgsql_builtin(&self.word.to_lowercase())
    }

    fn runs(&self) -> Option<Runs> {
        match self.kind {
            "" | "field" => (self.language != "c" && self.looks_built_in()).then_some(Runs::Always),
            "ddl" => Some(Runs::OnDdl),
            "write" | "truncate" | "index" | "link" => Some(Runs::OnWrite),
            _ => Some(Runs::Always),
        }
    }

    /// The words of a text that lead to the object.
    fn words(&self) -> Vec<NameKey> {
        let own = (!self.word.is_empty()).then(|| match self.kind {
            "operator" | "sort" => NameKey::of_operator(self.word.as_bytes()),
            _ => NameKey::of(self.word.as_bytes()),
        });
        let commands: &[&str] = match self.kind {
            "truncate" => &["cascade"],
            "index" | "sort" => &MAINTENANCE,
            _ => &[],
        };
        let commands = commands.iter().map(|word| NameKey::of(word.as_bytes()));
        commands.chain(own).collect()
    }

    fn code(&self) -> Code {
        let mut code = Code::default();
        match self.language {
            "" => {}
            "sql" | "plpgsql" => code = read_pgsql_code(self.source.as_bytes()),
            // An alias of a built-in function.
            "internal" => note_pgsql_call(self.source, &mut code),
            "c" => self.note_library(&mut code),
            _ => code.effects.keep(Lifelong::Library),
        }
        if self.language == "sql" {
            note_pgsql_fields(self.source.as_bytes(), &mut code);
        }
        // Code that pins may do more than its words show.
        code.effects.lists_statements =
            code.effects.keeps.is_some() || code.effects.lists_statements && !self.is_postgis;
        if self.language == "sql" && selects_into_table(self.source.as_bytes()) {
            code.effects.needs_reset = true;
            code.effects.suspects.add(Suspect::Created);
        }
        code.effects.names_settings |= self.names_settings;
        // A query of a parent table applies no policy of its children, so only writes follow a link.
        code.effects.writes |= self.kind == "link";
        for name in self.builtins.split_whitespace() {
            note_pgsql_call(name, &mut code);
            if READ_BY_STRING.contains(&name) {
                code.names.add(name.as_bytes());
            }
        }
        oids(self.references).for_each(|oid| code.names.add_oid(oid));
        code
    }

    fn note_library(&self, code: &mut Code) {
        note_pgsql_call(self.source, code);
        let is_known = LIBRARIES.split(',').any(|known| known == self.library);
        code.effects.writes |= self.volatility == "v" && WRITING_LIBRARIES.contains(&self.library);
        if self.volatility == "v" && !is_known {
            code.effects.keep(Lifelong::Library);
        } else if self.volatility != "i" && (!is_known || SQL_LIBRARIES.contains(&self.library)) {
            code.names.open();
        }
    }
}

/// The name of the library at `path`, without its version: `$libdir/postgis-3` is `postgis`.
fn library_name(path: &str) -> &str {
    let file = path.rsplit('/').next().unwrap_or(path);
    let file = file.trim_end_matches(".so");
    let unversioned = file.trim_end_matches(|last: char| last.is_ascii_digit() || last == '.');
    unversioned.strip_suffix('-').unwrap_or(file)
}
