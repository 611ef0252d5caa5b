//! The OpenAPI description. Schemas and explanations come from the .proto files.

use prost_reflect::{FieldDescriptor, FileDescriptor, Kind, MessageDescriptor, MethodDescriptor};
use serde_json::{Map, Value, json};

use crate::gateway::JSON_LINES;
use crate::handlers::TOKEN_HEADER;
use crate::messages::{self, POOL};
use crate::reply::JSON;
use crate::routes::{Method, PREFIX, ROUTES, Target};
use crate::views::VIEWS;

pub(crate) fn description() -> Value {
    let mut paths = json!({});
    for &(method, path, target) in ROUTES {
        let name = format!("{method:?}").to_ascii_lowercase();
        paths[path][name] = operation(method, path, target);
    }
    let mut schemas = own_schemas();
    for message in POOL.all_messages().filter(|one| !one.is_map_entry()) {
        schemas[message.name()] = message_schema(&message);
    }
    let token = json!({
        "type": "apiKey",
        "in": "header",
        "name": TOKEN_HEADER,
        "description": "The token of POST /session, together with its cookie.",
    });
    json!({
        "openapi": "3.0.3",
        "info": { "title": "quorumsql", "version": env!("CARGO_PKG_VERSION") },
        "servers": [{ "url": PREFIX }],
        "security": [{ "basic": [] }, { "session": [] }],
        "paths": paths,
        "components": {
            "schemas": schemas,
            "securitySchemes": { "basic": { "type": "http", "scheme": "basic" }, "session": token },
        },
    })
}

fn operation(method: Method, path: &str, target: Target) -> Value {
    let own = |id, text, answer| outline(id, text, content(JSON, answer));
    let mut operation = match target {
        Target::Rpc(name) => {
            messages::method(name).map_or(Value::Null, |call| rpc(method, path, &call))
        }
        Target::Description => own("GetDescription", "This description.", "Empty"),
        Target::LogIn => own("LogIn", "Opens a session, and sets its cookie.", "Account"),
        Target::Account => own("GetAccount", "The account that calls.", "Account"),
        Target::LogOut => own("LogOut", "Ends the session.", "Empty"),
        Target::Overview => own(
            "GetOverview",
            "Cluster, alerts, failover and traffic.",
            "Overview",
        ),
        Target::View => own(
            "GetView",
            "Statistics of all members, up to 5 s old unless the request has `Cache-Control: no-cache`.",
            "View",
        ),
    };
    match target {
        Target::Description => operation["security"] = json!([]),
        Target::LogIn => {
            operation["security"] = json!([]);
            operation["requestBody"] =
                json!({ "required": true, "content": content(JSON, "Login") });
        }
        Target::Overview => {
            let text = "Only points after this time, in milliseconds since 1970.";
            let schema = json!({ "type": "integer", "format": "int64", "description": text });
            operation["parameters"] = json!([parameter("after_ms", false, &schema)]);
        }
        Target::View => {
            let schema = json!({ "type": "string", "enum": VIEWS.map(|(name, ..)| name) });
            operation["parameters"] = json!([parameter("view", true, &schema)]);
        }
        Target::Rpc(_) | Target::Account | Target::LogOut => {}
    }
    operation
}

fn outline(id: &str, description: &str, answer: Value) -> Value {
    json!({
        "operationId": id,
        "description": description,
        "responses": {
            "200": { "description": "Success.", "content": answer },
            "default": { "description": "An error.", "content": content(JSON, "Error") },
        },
    })
}

fn rpc(method: Method, path: &str, call: &MethodDescriptor) -> Value {
    let id = format!("{}_{}", call.parent_service().name(), call.name());
    let media_type = if call.is_server_streaming() {
        JSON_LINES
    } else {
        JSON
    };
    let answer = content(media_type, call.output().name());
    let mut operation = outline(&id, &comment(&call.parent_file(), call.path()), answer);
    let input = call.input();
    let parameters = input.fields().filter_map(|field| {
        let is_in_path = path.contains(&format!("{{{}}}", field.name()));
        (is_in_path || method != Method::Post)
            .then(|| parameter(field.name(), is_in_path, &field_schema(&field)))
    });
    operation["parameters"] = parameters.collect();
    if method == Method::Post {
        operation["requestBody"] = json!({ "content": content(JSON, input.name()) });
    }
    operation
}

fn parameter(name: &str, is_in_path: bool, schema: &Value) -> Value {
    let place = if is_in_path { "path" } else { "query" };
    json!({ "name": name, "in": place, "required": is_in_path, "schema": schema })
}

fn content(media_type: &str, schema: &str) -> Value {
    json!({ media_type: { "schema": reference(schema) } })
}

fn reference(schema: &str) -> Value {
    json!({ "$ref": format!("#/components/schemas/{schema}") })
}

fn message_schema(message: &MessageDescriptor) -> Value {
    let fields = message.fields();
    let properties: Map<_, _> = fields
        .map(|one| (one.name().into(), field_schema(&one)))
        .collect();
    let description = comment(&message.parent_file(), message.path());
    json!({ "type": "object", "description": description, "properties": properties })
}

fn field_schema(field: &FieldDescriptor) -> Value {
    let mut schema = match field.kind() {
        Kind::Message(entry) if field.is_map() => {
            let values = kind_schema(entry.map_entry_value_field().kind());
            json!({ "type": "object", "additionalProperties": values })
        }
        kind if field.is_list() => json!({ "type": "array", "items": kind_schema(kind) }),
        // OpenAPI allows no other key beside a `$ref`.
        kind @ Kind::Message(_) => return kind_schema(kind),
        kind => kind_schema(kind),
    };
    let description = comment(&field.parent_file(), field.path());
    if !description.is_empty() {
        schema["description"] = description.into();
    }
    schema
}

fn kind_schema(kind: Kind) -> Value {
    match kind {
        Kind::Bool => json!({ "type": "boolean" }),
        Kind::String => json!({ "type": "string" }),
        Kind::Bytes => json!({ "type": "string", "format": "byte" }),
        Kind::Double | Kind::Float => json!({ "type": "number" }),
        Kind::Message(message) => reference(message.name()),
        Kind::Enum(choices) => {
            let names: Vec<_> = choices.values().map(|one| one.name().to_owned()).collect();
            json!({ "type": "string", "enum": names })
        }
        _ => json!({ "type": "integer", "format": "int64" }),
    }
}

/// The comment above the item at `path`, as one line.
fn comment(file: &FileDescriptor, path: &[i32]) -> String {
    let sources = file.file_descriptor_proto().source_code_info.iter();
    let place = sources
        .flat_map(|source| &source.location)
        .find(|place| place.path == path);
    let words = place
        .map_or("", |place| place.leading_comments())
        .split_whitespace();
    words.collect::<Vec<_>>().join(" ")
}

/// The schemas that are not gRPC messages.
fn own_schemas() -> Value {
    let object = |properties: Value| json!({ "type": "object", "properties": properties });
    let list = |items: Value| json!({ "type": "array", "items": items });
    let text = json!({ "type": "string" });
    let number = json!({ "type": "number" });
    let integer = json!({ "type": "integer", "format": "int64" });
    let optional = json!({ "type": "integer", "format": "int64", "nullable": true });
    let texts = list(text.clone());
    let figures = reference("Figures");
    let node = object(json!({
        "node_id": integer, "stage": text, "uptime_s": integer, "troubles": texts, "figures": figures,
        "refused_logins": integer, "cpu_percent": optional, "memory_bytes": optional,
        "disk_free_bytes": optional, "disk_size_bytes": optional, "open_fds": optional,
        "max_fds": optional,
    }));
    let point = object(json!({ "time_ms": integer, "mysql": figures, "pgsql": figures }));
    let row =
        json!({ "type": "object", "properties": { "node": text }, "additionalProperties": true });
    json!({
        "Empty": { "type": "object", "additionalProperties": true },
        "Error": object(json!({
            "error": object(json!({ "code": text, "reason": text, "message": text })),
        })),
        "Login": object(json!({ "user": text, "password": text })),
        "Account": object(json!({
            "user": text, "role": { "type": "string", "enum": ["admin", "stats"] }, "token": text,
        })),
        "View": object(json!({ "time_ms": integer, "rows": list(row), "warnings": texts })),
        "Figures": object(json!({
            "queries_per_s": number, "errors_per_s": number, "mean_us": optional, "p99_us": optional,
            "clients": integer, "connections": integer, "refused_logins_per_s": number,
            "waiting": integer,
        })),
        "Overview": object(json!({
            "cluster": reference("StatusResponse"),
            "problems": reference("ProblemList"),
            "failover": reference("DomainStatusList"),
            "traffic": object(json!({
                "time_ms": integer, "nodes": list(node), "points": list(point), "warnings": texts,
            })),
        })),
    })
}
