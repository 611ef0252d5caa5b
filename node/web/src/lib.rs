//! The web console and the REST API.
#![forbid(unsafe_code)]
