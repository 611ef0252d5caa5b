//! The tools and resources of the catalog.

mod agents;
mod drafts;
mod objects;
mod prompts;
mod runs;
mod search;
#[cfg(test)]
mod tests;
mod view;
mod writes;

pub(crate) use self::prompts::PROMPTS;

use quorumsql_ai_tool::{Kind, Parameter};

use self::view::read;
use crate::catalog::entry::KINDS;
use crate::scope::Scope;
use crate::tool::{Effect, Handler, Resource, TargetUse, Tool};

const fn required(name: &'static str, kind: Kind) -> Parameter {
    Parameter::required(name, kind)
}

const fn optional(name: &'static str, kind: Kind) -> Parameter {
    Parameter::optional(name, kind)
}

const SHARE: Kind = Kind::Number(0.0, 1.0);
const KEY: Kind = Kind::Text(128);
const LINE: Kind = Kind::Text(500);
const PROSE: Kind = Kind::Text(16 << 10);
const OBJECT_NAME: Kind = Kind::Text(600);
/// An object's id or key.
const OBJECT: Kind = Kind::Either(&Kind::ID, &OBJECT_NAME);
const OBJECT_TYPES: &[&str] = &[
    "table",
    "view",
    "materialized_view",
    "foreign",
    "partitioned",
    "routine",
    "trigger",
];

const LINES: Kind = Kind::List(&LINE, 64);
/// The usual members of a summary. Others are stored too.
const SUMMARY: &[Parameter] = &[
    optional("hypothesis", PROSE).about("what the object holds"),
    optional("grain", LINE).about("what one row stands for"),
    optional("primary_key", LINES),
    optional("time_columns", LINES),
    optional("dimensions", LINES),
    optional("measures", LINES),
    optional("joins", LINES),
    optional("example_questions", LINES),
    optional("warnings", LINES),
];
const MEMBER: &[Parameter] = &[
    required("object_id", OBJECT).about("or schema.name"),
    optional("role", Kind::Choice(drafts::ROLES)),
    CONFIDENCE,
];
const TEMPLATE: &[Parameter] = &[
    required("sql", PROSE).about("with ? (MySQL) or $1 (PostgreSQL) for the parameters"),
    optional(
        "parameters",
        Kind::List(&Kind::Object(PLACEHOLDER, 4 << 10), 256),
    ),
];
const PLACEHOLDER: &[Parameter] = &[
    required("name", KEY),
    optional("type", KEY),
    optional("description", LINE),
    optional("example", Kind::Scalar),
];
const BUDGET: &[Parameter] = &[
    optional("max_calls", Kind::ID).about("writes"),
    optional("max_seconds", Kind::ID),
    optional("max_objects", Kind::ID).about("entries"),
];

const RUN_ID: Parameter = optional("run_id", Kind::Either(&Kind::ID, &Kind::NAME));
const OBJECT_ID: Parameter = optional("object_id", Kind::ID);
const OBJECT_KEY: Parameter = optional("object_key", OBJECT_NAME).about("schema.name");
const OBJECT_TYPE: Parameter = optional("object_type", Kind::Choice(OBJECT_TYPES));
const SCHEMA_NAME: Parameter = optional("schema_name", Kind::NAME);
const LIMIT: Parameter = optional("limit", Kind::Integer(1, 100));
const QUERY: Parameter = required("query", Kind::Text(2000));
const CONFIDENCE: Parameter = optional("confidence", SHARE);
const STATUS: Parameter = optional("status", Kind::Choice(&["draft", "reviewed", "stale"]));
const AGENT_RUN_ID: Parameter = optional("agent_run_id", Kind::ID);
const EXPECTED_REVISION: Parameter =
    optional("expected_revision", Kind::ID).about("the version that you have read; 0 if new");

const fn reader(
    name: &'static str,
    description: &'static str,
    parameters: &'static [Parameter],
    run: Handler,
) -> Tool {
    Tool {
        target: TargetUse::Catalog,
        ..Tool::reader(Scope::QueryMeta, name, description, parameters, run)
    }
}

const fn writer(
    name: &'static str,
    description: &'static str,
    parameters: &'static [Parameter],
    run: Handler,
) -> Tool {
    Tool {
        scope: Scope::CatalogWrite,
        effect: Effect::Sets,
        ..reader(name, description, parameters, run)
    }
}

/// The parameters of a tool that stores an entry: its own, followed by those that all such tools
/// share.
macro_rules! storing {
    ($($own:expr),* $(,)?) => {
        &[$($own,)* RUN_ID, STATUS, AGENT_RUN_ID, EXPECTED_REVISION]
    };
}

/// The tools of discovery and NL2SQL.
pub(crate) const TOOLS: &[Tool] = &[
    Tool {
        effect: Effect::Adds,
        ..writer(
            "discovery.run_static",
            "Harvest the target's tables, columns, indexes, keys and routines into the catalog of all nodes. Reads no rows. Returns run_id, status and counts. If the status is running, call again with that run_id.",
            &[
                optional(
                    "schema_filter",
                    Kind::Either(&Kind::NAME, &Kind::List(&Kind::NAME, 64)),
                )
                .about("globs"),
                optional("notes", Kind::Text(2000)),
                optional("wait_sec", Kind::Number(0.0, 300.0)),
                optional("run_id", Kind::ID).about("wait for this run, and start none"),
            ],
            |call| Box::pin(runs::run_static(call)),
        )
    },
    Tool {
        target: TargetUse::None,
        ..reader("catalog.init", "Not needed.", &[], |call| {
            Box::pin(runs::init(call))
        })
    },
    reader(
        "catalog.search",
        "Find harvested tables and routines by words. run_id is a harvest or a schema; default: the newest.",
        &[QUERY, LIMIT, OBJECT_TYPE, SCHEMA_NAME, RUN_ID],
        |call| Box::pin(read(call, search::objects)),
    ),
    reader(
        "catalog.get_object",
        "A harvested object with its notes.",
        &[
            OBJECT_ID,
            OBJECT_KEY,
            optional("include_definition", Kind::Flag),
            optional("include_profiles", Kind::Flag),
            RUN_ID,
        ],
        |call| Box::pin(read(call, objects::get)),
    ),
    reader(
        "catalog.list_objects",
        "List harvested objects.",
        &[
            SCHEMA_NAME,
            OBJECT_TYPE,
            optional(
                "order_by",
                Kind::Choice(&["name", "rows_desc", "size_desc"]),
            ),
            optional("page_size", Kind::Integer(1, 500)),
            optional("page_token", KEY),
            RUN_ID,
        ],
        |call| Box::pin(read(call, objects::list)),
    ),
    reader(
        "catalog.get_relationships",
        "How to join harvested objects.",
        &[
            OBJECT_ID,
            OBJECT_KEY,
            optional("include_inferred", Kind::Flag),
            optional("min_confidence", SHARE),
            optional("depth", Kind::Integer(1, 3)),
            RUN_ID,
        ],
        |call| Box::pin(read(call, objects::relationships)),
    ),
    reader(
        "llm.search",
        "Call first: finds answered questions with their SQL, and notes, by words.",
        &[
            QUERY,
            LIMIT,
            optional("kinds", Kind::List(&Kind::Choice(KINDS), 8)),
            optional("include_objects", Kind::Flag),
            RUN_ID,
        ],
        |call| Box::pin(search::llm_search(call)),
    ),
    reader(
        "llm.get",
        "A whole stored entry.",
        &[required("id", Kind::ID), RUN_ID],
        |call| Box::pin(read(call, search::entry)),
    ),
    reader(
        "llm.summary_get",
        "An object's summary.",
        &[OBJECT_ID, OBJECT_KEY, AGENT_RUN_ID, RUN_ID],
        |call| Box::pin(read(call, search::summary)),
    ),
    writer(
        "llm.summary_upsert",
        "Store what an object means, in place of its earlier summary. It outlives later harvests. Confidence: 0.9 if keys or comments say so, 0.7 if names and samples do, 0.4 for a guess.",
        storing![
            OBJECT_ID,
            OBJECT_KEY,
            required("summary", Kind::Object(SUMMARY, 64 << 10)),
            optional("sources", Kind::List(&LINE, 32)),
            CONFIDENCE,
        ],
        |call| Box::pin(writes::store(call, drafts::summary)),
    ),
    writer(
        "llm.relationship_upsert",
        "Store a join that no foreign key declares, with the evidence for it. Objects are given by id or as schema.name.",
        storing![
            required("child_object_id", OBJECT),
            required("child_column", Kind::NAME),
            required("parent_object_id", OBJECT),
            required("parent_column", Kind::NAME),
            required("confidence", SHARE),
            optional("rel_type", KEY).about("default fk_like"),
            optional(
                "evidence",
                Kind::Either(&Kind::Json(4 << 10), &Kind::Text(4 << 10))
            ),
        ],
        |call| Box::pin(writes::store(call, drafts::relationship)),
    ),
    writer(
        "llm.domain_upsert",
        "Store a business area, such as sales. Name its tables with llm.domain_set_members.",
        storing![
            required("domain_key", KEY),
            optional("title", LINE),
            optional("description", PROSE),
            CONFIDENCE,
        ],
        |call| Box::pin(writes::store(call, drafts::domain)),
    ),
    writer(
        "llm.domain_set_members",
        "Replace the objects of a domain.",
        storing![
            required("domain_key", KEY),
            required("members", Kind::List(&Kind::Object(MEMBER, 1 << 10), 200)),
        ],
        |call| Box::pin(writes::store(call, drafts::members)),
    ),
    writer(
        "llm.metric_upsert",
        "Store how a business figure is computed. Check its SQL with explain_sql first.",
        storing![
            required("metric_key", KEY),
            required("title", LINE),
            optional("description", PROSE),
            optional("domain_key", KEY),
            optional("grain", LINE),
            optional("unit", KEY),
            optional("sql_template", PROSE),
            optional("depends", Kind::List(&OBJECT, 64)),
            CONFIDENCE,
        ],
        |call| Box::pin(writes::store(call, drafts::metric)),
    ),
    writer(
        "llm.question_template_add",
        "Store a question with the SQL that has answered it, so that llm.search finds it for every user of the target. Put synonyms into the title, and no private values into the SQL. The same question again replaces it.",
        storing![
            required("title", LINE),
            required("question_nl", Kind::Text(2000)),
            required("template", Kind::Object(TEMPLATE, 24 << 10)),
            optional("example_sql", PROSE),
            optional("related_objects", Kind::List(&OBJECT, 64)),
            CONFIDENCE,
        ],
        |call| Box::pin(writes::store(call, drafts::question)),
    ),
    writer(
        "llm.note_add",
        "Store a remark, such as a pitfall, about the target, a schema (schema_name), an object or a domain.",
        storing![
            required(
                "scope",
                Kind::Choice(&["global", "schema", "object", "domain"])
            ),
            required("body", PROSE),
            SCHEMA_NAME,
            OBJECT_ID,
            OBJECT_KEY,
            optional("domain_key", KEY),
            optional("title", LINE),
            optional("tags", Kind::List(&KEY, 16)),
        ],
        |call| Box::pin(writes::store(call, drafts::note)),
    ),
    Tool {
        effect: Effect::Removes,
        ..writer(
            "llm.delete",
            "Remove a wrong or outdated entry from the catalog for all users, by the id that llm.search shows.",
            &[required("id", Kind::ID), EXPECTED_REVISION],
            |call| Box::pin(writes::delete(call)),
        )
    },
    Tool {
        effect: Effect::Adds,
        ..writer(
            "agent.run_start",
            "Begin a round of describing a schema. Pass the returned agent_run_id to the llm tools that write; they refuse once the budget is used up.",
            &[
                required("model_name", KEY),
                optional("prompt_hash", KEY),
                optional("budget", Kind::Object(BUDGET, 256)),
                RUN_ID,
            ],
            |call| Box::pin(agents::start(call)),
        )
    },
    Tool {
        effect: Effect::Adds,
        target: TargetUse::None,
        ..writer(
            "agent.event_append",
            "Record a step or a decision of an agent run in the audit.",
            &[
                required("agent_run_id", Kind::ID),
                required("event_type", KEY),
                optional("payload", Kind::Either(&Kind::Json(16 << 10), &PROSE)),
            ],
            |call| Box::pin(agents::append_event(call)),
        )
    },
    Tool {
        target: TargetUse::None,
        ..writer(
            "agent.run_finish",
            "End an agent run.",
            &[
                required("agent_run_id", Kind::ID),
                required("status", Kind::Choice(&["success", "failed"])),
                optional("error", LINE),
            ],
            |call| Box::pin(agents::finish(call)),
        )
    },
];

/// The resources of the catalog. Each has the name of the tool that shows the same, so that
/// `tool_deny` and rules hold for both.
pub(crate) const RESOURCES: &[Resource] = &[
    Resource {
        uri: "quorumsql://target/{target_id}/object/{schema}/{name}",
        mime_type: "application/json",
        tool: reader(
            "catalog.get_object",
            "A harvested table, view or routine, with its relationships, summary and notes.",
            &[required("schema", Kind::NAME), required("name", Kind::NAME)],
            |call| Box::pin(read(call, objects::get_by_name)),
        ),
    },
    Resource {
        uri: "quorumsql://target/{target_id}/templates",
        mime_type: "application/json",
        tool: reader(
            "llm.search",
            "The newest stored questions with a confidence of 0.6 or more, and their SQL.",
            &[],
            |call| Box::pin(read(call, search::templates)),
        ),
    },
];
