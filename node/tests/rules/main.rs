//! What query rules do, through three nodes in front of MariaDB, MySQL 9 and PostgreSQL.
