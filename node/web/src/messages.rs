//! Converts between JSON and the messages of `quorumsql.admin.v1`.

use std::sync::LazyLock;

use prost::Message as _;
use prost_reflect::{
    DescriptorPool, DynamicMessage, Kind, MessageDescriptor, MethodDescriptor, SerializeOptions,
};
use quorumsql_proto::admin::DESCRIPTOR_SET;
use serde_json::{Map, Value};

use crate::error::ApiError;

pub(crate) static POOL: LazyLock<DescriptorPool> = LazyLock::new(|| {
    DescriptorPool::decode(DESCRIPTOR_SET).expect("the build has made this descriptor set")
});

/// Finds the descriptor of the call `Service/Method`.
pub(crate) fn method(name: &str) -> Option<MethodDescriptor> {
    let (service, method) = name.split_once('/')?;
    let service = POOL.get_service_by_name(&format!("quorumsql.admin.v1.{service}"))?;
    service.methods().find(|known| known.name() == method)
}

/// Encodes a request from a JSON `body`, which may be empty, and the `fields` of path and query.
pub(crate) fn encode(
    descriptor: &MessageDescriptor,
    body: &[u8],
    fields: &[(String, String)],
) -> Result<Vec<u8>, ApiError> {
    let invalid = |error| ApiError::invalid(format!("not a valid {}: {error}", descriptor.name()));
    let mut object = Map::new();
    if !body.is_empty() {
        object = serde_json::from_slice(body).map_err(invalid)?;
    }
    for (name, text) in fields {
        add_field(descriptor, &mut object, name, text)?;
    }
    let message = DynamicMessage::deserialize(descriptor.clone(), Value::Object(object));
    Ok(message.map_err(invalid)?.encode_to_vec())
}

fn add_field(
    descriptor: &MessageDescriptor,
    object: &mut Map<String, Value>,
    name: &str,
    text: &str,
) -> Result<(), ApiError> {
    let Some(field) = descriptor.get_field_by_name(name) else {
        let known: Vec<_> = descriptor
            .fields()
            .map(|one| one.name().to_owned())
            .collect();
        return Err(ApiError::invalid(format!(
            "unknown parameter {name:?}; this call takes [{}]",
            known.join(", ")
        )));
    };
    // The JSON form of protobuf takes numbers as strings, but not booleans.
    let value = match (field.kind(), text) {
        (Kind::Bool, "true" | "1") => Value::Bool(true),
        (Kind::Bool, "false" | "0") => Value::Bool(false),
        _ => text.into(),
    };
    let is_given = object.contains_key(name) || object.contains_key(field.json_name());
    match object.get_mut(name) {
        Some(Value::Array(list)) => list.push(value),
        _ if is_given => return Err(ApiError::invalid(format!("{name} is given twice"))),
        _ if field.is_list() => drop(object.insert(name.into(), vec![value].into())),
        _ => drop(object.insert(name.into(), value)),
    }
    Ok(())
}

/// An answer as JSON: with the names of the .proto files, all fields, and numbers as numbers.
pub(crate) fn to_json(descriptor: MessageDescriptor, bytes: &[u8]) -> Result<String, ApiError> {
    let options = SerializeOptions::new()
        .use_proto_field_name(true)
        .skip_default_fields(false)
        .stringify_64_bit_integers(false);
    let message = DynamicMessage::decode(descriptor, bytes).map_err(ApiError::internal)?;
    let mut json = serde_json::Serializer::new(Vec::new());
    message
        .serialize_with_options(&mut json, &options)
        .map_err(ApiError::internal)?;
    String::from_utf8(json.into_inner()).map_err(ApiError::internal)
}

#[cfg(test)]
mod tests {
    use quorumsql_proto::admin::{GetConfigRequest, RemoveRequest};

    use super::*;

    fn encoded(call: &str, body: &str, fields: &[(&str, &str)]) -> Result<Vec<u8>, String> {
        let owned = |(name, text): &(&str, &str)| ((*name).to_owned(), (*text).to_owned());
        let fields: Vec<_> = fields.iter().map(owned).collect();
        encode(&method(call).unwrap().input(), body.as_bytes(), &fields)
            .map_err(|error| error.message)
    }

    #[test]
    fn path_query_and_body_make_one_request() {
        let bytes = encoded(
            "ClusterAdmin/Remove",
            r#"{"force":true}"#,
            &[("node_id", "7")],
        );
        let request = RemoveRequest::decode(&bytes.unwrap()[..]).unwrap();
        assert_eq!((request.node_id, request.force), (7, true));
        for (body, field, expected) in [
            (r#"{"nodeId":8}"#, ("node_id", "7"), "given twice"),
            ("", ("node", "7"), "takes [node_id, force]"),
            ("", ("force", "yes"), "not a valid RemoveRequest"),
            (r#"{"forse":true}"#, ("node_id", "7"), "forse"),
            ("[]", ("node_id", "7"), "not a valid RemoveRequest"),
        ] {
            let error = encoded("ClusterAdmin/Remove", body, &[field]).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn any_text_arrives_as_it_was_sent() {
        bolero::check!().with_type::<String>().for_each(|text| {
            let fields = [("modules", &**text), ("from", text), ("modules", "b")];
            let bytes = encoded("Config/Get", "", &fields).unwrap();
            let request = GetConfigRequest::decode(&bytes[..]).unwrap();
            assert_eq!(request.modules, [text, "b"]);
            assert_eq!(request.from, *text);
            let _or_refused = encoded("Config/Apply", text, &[]);
        });
    }
}
