//! PostgreSQL clients through the data plane, in front of a real PostgreSQL 15.

mod batches;
mod bytes;
mod copy;
mod crash;
mod custom;
mod digests;
mod extended;
mod fake;
mod hostile;
mod isolation;
mod login;
mod loss;
mod names;
mod phases;
mod pipelines;
mod prepared;
mod random;
mod raw;
mod remains;
mod repeat;
mod routing;
mod settings;
mod simple;
mod state;
mod support;
mod tenants;
