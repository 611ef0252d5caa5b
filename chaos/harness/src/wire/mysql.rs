//! A MySQL client that sends and reads packets.
