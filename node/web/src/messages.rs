//! Converts between JSON and the messages of `quorumsql.admin.v1`.

use std::collections::HashMap;
use std::sync::LazyLock;

use prost::encoding::{DecodeContext, WireType, decode_key, skip_field};
use prost::{DecodeError, Message as _};
use prost_reflect::{
    DescriptorPool, DynamicMessage, Kind, MessageDescriptor, MethodDescriptor, SerializeOptions,
};
use quorumsql_ai_tool::JsonExtent;
use quorumsql_proto::admin::DESCRIPTOR_SET;
use serde::ser::{Error as _, SerializeMap as _};
use serde::{Serialize, Serializer};
use serde_json::{Map, Value};

use crate::error::ApiError;

/// The most items and members of a request's JSON.
const MAX_VALUES: usize = 100_000;
/// The largest answer that is decoded whole. A decoded message can take a hundred times its size.
const MAX_WHOLE_BYTES: usize = 64 << 10;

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
    if JsonExtent::of(body).values > MAX_VALUES {
        return Err(ApiError::invalid(format!(
            "the body has more than {MAX_VALUES} values"
        )));
    }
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
    serde_json::to_string(&Encoded { descriptor, bytes }).map_err(ApiError::internal)
}

/// A message that is decoded while it is written as JSON: the lists of a large one item by item.
struct Encoded<'a> {
    descriptor: MessageDescriptor,
    bytes: &'a [u8],
}

/// The items of a message's lists of messages, by the field's name.
type Lists<'a> = HashMap<String, Vec<Encoded<'a>>>;

impl<'a> Encoded<'a> {
    /// Returns the lists of messages, and the encoding of all other fields.
    fn split(&self) -> Result<(Lists<'a>, Vec<u8>), DecodeError> {
        let mut lists = Lists::new();
        let mut others = Vec::new();
        let mut rest = self.bytes;
        while !rest.is_empty() {
            let start = rest;
            let (number, wire_type) = decode_key(&mut rest)?;
            let mut value = rest;
            skip_field(wire_type, number, &mut rest, DecodeContext::default())?;
            if let Some(field) = self.descriptor.get_field(number)
                && let Kind::Message(descriptor) = field.kind()
                && field.is_list()
                && wire_type == WireType::LengthDelimited
            {
                let length = prost::decode_length_delimiter(&mut value)?;
                let bytes = &value[..length];
                let list = lists.entry(field.name().into()).or_default();
                list.push(Encoded { descriptor, bytes });
            } else {
                others.extend(&start[..start.len() - rest.len()]);
            }
        }
        Ok((lists, others))
    }

    fn write_whole<S: Serializer>(&self, bytes: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
        let options = SerializeOptions::new()
            .use_proto_field_name(true)
            .skip_default_fields(false)
            .stringify_64_bit_integers(false);
        let message = DynamicMessage::decode(self.descriptor.clone(), bytes);
        let message = message.map_err(S::Error::custom)?;
        message.serialize_with_options(serializer, &options)
    }
}

impl Serialize for Encoded<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if self.bytes.len() <= MAX_WHOLE_BYTES {
            return self.write_whole(self.bytes, serializer);
        }
        let (lists, others) = self.split().map_err(S::Error::custom)?;
        let members = self.write_whole(&others, serde_json::value::Serializer);
        let members = members.map_err(S::Error::custom)?;
        let mut object = serializer.serialize_map(None)?;
        for (name, value) in members.as_object().into_iter().flatten() {
            match lists.get(name) {
                Some(items) => object.serialize_entry(name, items)?,
                None => object.serialize_entry(name, value)?,
            }
        }
        object.end()
    }
}

#[cfg(test)]
mod tests {
    use quorumsql_proto::admin::{
        ExecuteResponse, GetConfigRequest, RemoveRequest, SqlResult, SqlRow, SqlValue,
    };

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
    fn a_large_answer_is_written_in_parts_to_the_same_json() {
        let row = |number: u32| SqlRow {
            values: [Some(number.to_string()), None]
                .map(|text| SqlValue { text })
                .into(),
        };
        let result = SqlResult {
            columns: vec!["a".into(), "b".into()],
            rows: (0..6000).map(row).collect(),
            affected: 7,
            ..SqlResult::default()
        };
        let results = vec![result, SqlResult::default()];
        let bytes = &ExecuteResponse { results }.encode_to_vec();
        assert!(bytes.len() > MAX_WHOLE_BYTES);
        let descriptor = method("Sql/Execute").unwrap().output();
        let answer = Encoded { descriptor, bytes };
        let whole = answer.write_whole(bytes, serde_json::value::Serializer);
        assert_eq!(serde_json::to_value(&answer).unwrap(), whole.unwrap());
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
