//! The scan step: the digest, class and effects of a statement's text.

use std::rc::Rc;

use quorumsql_config::{Protocol, ProtocolConfig};
use quorumsql_observe::statement::KnownStatement;
use quorumsql_wire::sql::{Encoding, ScanOptions};

use super::Context;

/// Scans `sql`, or finds the scan of a text like it. `mode` tells how the session reads texts, and
/// is called only where that matters.
#[inline]
pub fn scan(
    context: &impl Context,
    protocol: Protocol,
    side: &ProtocolConfig,
    sql: &[u8],
    mode: impl FnOnce(&mut ScanOptions) -> Encoding,
) -> Rc<KnownStatement> {
    let options = &side.variables.digest_options;
    context.statements(protocol).scan(sql, options, mode)
}
