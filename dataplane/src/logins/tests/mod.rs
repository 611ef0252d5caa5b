//! Tests of the limits on unauthenticated clients.

mod cost;
mod limits;
