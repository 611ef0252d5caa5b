//! The messages that a client sends (PostgreSQL manual, "Message Formats"). Each function returns
//! whole messages, so a test can join them, or cut them anywhere.

use super::CancelKey;

/// An SSLRequest.
pub const SSL_REQUEST: &[u8] = b"\0\0\0\x08\x04\xd2\x16\x2f";

const PROTOCOL_3_0: u32 = 196_608;
const CANCEL_REQUEST_CODE: u32 = 80_877_102;

/// The kind of object that a Describe or Close names.
#[derive(Clone, Copy)]
pub enum Target {
    /// A prepared statement.
    Statement = b'S' as isize,
    /// A portal.
    Portal = b'P' as isize,
}

/// A message of any type, whose body is the concatenation of `parts`.
pub fn message(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
    [&[tag][..], &untagged(parts)].concat()
}

/// The first message of a connection has a length, but no tag.
fn untagged(parts: &[&[u8]]) -> Vec<u8> {
    let body = parts.concat();
    [&(body.len() as u32 + 4).to_be_bytes()[..], &body].concat()
}

fn string(text: impl AsRef<[u8]>) -> Vec<u8> {
    [text.as_ref(), b"\0"].concat()
}

/// The arguments of a Bind or FunctionCall, all in text format. `None` is NULL.
fn arguments<'a>(values: impl ExactSizeIterator<Item = Option<&'a [u8]>>) -> Vec<u8> {
    let count = u16::try_from(values.len()).expect("at most 65535 values");
    let mut bytes = [[0, 0], count.to_be_bytes()].concat();
    for value in values {
        bytes.extend(value.map_or(-1, |value| value.len() as i32).to_be_bytes());
        bytes.extend_from_slice(value.unwrap_or_default());
    }
    bytes
}

/// A StartupMessage.
pub fn startup(parameters: &[(&str, &str)]) -> Vec<u8> {
    let strings = parameters.iter().flat_map(|(name, value)| [name, value]);
    let strings: Vec<u8> = strings.flat_map(string).collect();
    untagged(&[&PROTOCOL_3_0.to_be_bytes(), &strings, b"\0"])
}

/// A CancelRequest.
pub fn cancel_request(key: &CancelKey) -> Vec<u8> {
    let code = CANCEL_REQUEST_CODE.to_be_bytes();
    untagged(&[&code, &key.id.to_be_bytes(), &key.secret])
}

/// A Query.
pub fn query(sql: impl AsRef<[u8]>) -> Vec<u8> {
    message(b'Q', &[&string(sql)])
}

/// A Parse that leaves the types of the parameters to the server.
pub fn parse(name: &str, sql: impl AsRef<[u8]>) -> Vec<u8> {
    message(b'P', &[&string(name), &string(sql), &[0, 0]])
}

/// A Bind whose values and results are text.
pub fn bind(portal: &str, statement: &str, values: &[&str]) -> Vec<u8> {
    let values: Vec<_> = values.iter().map(|value| Some(value.as_bytes())).collect();
    bind_with_formats(portal, statement, &values, &[])
}

/// A Bind whose values are text or NULL, with format codes for the results.
pub fn bind_with_formats(
    portal: &str,
    statement: &str,
    values: &[Option<&[u8]>],
    result_formats: &[u16],
) -> Vec<u8> {
    let mut body = [string(portal), string(statement)].concat();
    body.extend(arguments(values.iter().copied()));
    body.extend((result_formats.len() as u16).to_be_bytes());
    body.extend(result_formats.iter().flat_map(|code| code.to_be_bytes()));
    message(b'B', &[&body])
}

/// A Describe.
pub fn describe(target: Target, name: &str) -> Vec<u8> {
    message(b'D', &[&[target as u8], &string(name)])
}

/// An Execute. With 0 as `max_rows`, the portal returns all rows.
pub fn execute(portal: &str, max_rows: u32) -> Vec<u8> {
    message(b'E', &[&string(portal), &max_rows.to_be_bytes()])
}

/// A Close.
pub fn close(target: Target, name: &str) -> Vec<u8> {
    message(b'C', &[&[target as u8], &string(name)])
}

/// Bind and Execute of a prepared statement, without Sync.
pub fn run_prepared(name: &str, values: &[&str]) -> Vec<u8> {
    [bind("", name, values), execute("", 0)].concat()
}

/// Parse, Bind and Execute of the unnamed statement, without parameters and without Sync.
pub fn run_unnamed(sql: impl AsRef<[u8]>) -> Vec<u8> {
    [parse("", sql), run_prepared("", &[])].concat()
}

/// A FunctionCall whose arguments and result are text.
pub fn function_call(oid: u32, values: &[&str]) -> Vec<u8> {
    let values = arguments(values.iter().map(|value| Some(value.as_bytes())));
    message(b'F', &[&oid.to_be_bytes(), &values, &[0, 0]])
}

/// A Sync.
pub fn sync() -> Vec<u8> {
    message(b'S', &[])
}

/// A Flush.
pub fn flush() -> Vec<u8> {
    message(b'H', &[])
}

/// A Terminate.
pub fn terminate() -> Vec<u8> {
    message(b'X', &[])
}

/// A CopyData.
pub fn copy_data(data: impl AsRef<[u8]>) -> Vec<u8> {
    message(b'd', &[data.as_ref()])
}

/// A CopyDone.
pub fn copy_done() -> Vec<u8> {
    message(b'c', &[])
}

/// A CopyFail.
pub fn copy_fail(reason: &str) -> Vec<u8> {
    message(b'f', &[&string(reason)])
}
