//! Clients that speak the two traffic protocols byte by byte, for what a driver hides or refuses to
//! send. They frame messages themselves, so a fault in the product's codec cannot hide from them.
//! Where a driver will do, use [`crate::client`].

pub mod mysql;
pub mod pgsql;
