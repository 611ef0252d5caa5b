//! The bodies of answers, compressed for clients that accept gzip.

use std::io::Write as _;
use std::sync::OnceLock;

use axum::body::Bytes;
use axum::http::{HeaderMap, header};
use axum::response::{IntoResponse as _, Response};
use flate2::Compression;
use flate2::write::GzEncoder;

pub(crate) const JSON: &str = "application/json";

/// A body that is compressed once and sent to many clients. The body must hold no secret, because
/// the length of a compressed text leaks information about the content.
pub(crate) struct SharedBody {
    media_type: &'static str,
    plain: Bytes,
    gzipped: OnceLock<Option<Bytes>>,
}

impl SharedBody {
    pub(crate) fn new(media_type: &'static str, plain: impl Into<Bytes>) -> Self {
        Self {
            media_type,
            plain: plain.into(),
            gzipped: OnceLock::new(),
        }
    }

    /// The compressed body. The first call compresses on the caller's thread.
    pub(crate) fn gzipped(&self) -> Option<&Bytes> {
        let compress = || {
            let mut encoder = GzEncoder::new(Vec::new(), Compression::new(3));
            encoder.write_all(&self.plain).ok()?;
            encoder.finish().ok().map(Bytes::from)
        };
        self.gzipped.get_or_init(compress).as_ref()
    }

    pub(crate) fn reply(&self, request: &HeaderMap) -> Response {
        let headers = [
            (header::CONTENT_TYPE, self.media_type),
            (header::VARY, "accept-encoding"),
        ];
        match takes_gzip(request).then(|| self.gzipped()).flatten() {
            Some(bytes) => {
                (headers, [(header::CONTENT_ENCODING, "gzip")], bytes.clone()).into_response()
            }
            None => (headers, self.plain.clone()).into_response(),
        }
    }
}

/// Whether the client accepts gzip. A `gzip` with a weight is ignored, since plain text is always
/// acceptable.
fn takes_gzip(request: &HeaderMap) -> bool {
    text_of(request, "accept-encoding")
        .is_some_and(|list| list.split(',').any(|coding| coding.trim() == "gzip"))
}

pub(crate) fn json(text: impl std::fmt::Display) -> Response {
    ([(header::CONTENT_TYPE, JSON)], format!("{text}\n")).into_response()
}

/// The value of a header, if the value is ASCII.
pub(crate) fn text_of<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name)?.to_str().ok()
}
