//! Tests of the monitor against scripted, hostile and real servers.

mod hostile;
mod live;
mod scripted;
