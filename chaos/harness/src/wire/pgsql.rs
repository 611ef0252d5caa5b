//! A PostgreSQL client that sends and reads messages.
