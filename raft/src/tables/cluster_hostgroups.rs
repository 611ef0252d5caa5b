//! `mysql_galera_hostgroups`, `mysql_group_replication_hostgroups`: the four hostgroups of a cluster of MySQL servers.

use super::description::{TableDescription, column};

pub(super) static MYSQL_GALERA_HOSTGROUPS: TableDescription = TableDescription {
    name: "mysql_galera_hostgroups",
    since: 3,
    columns: &[
        column("writer_hostgroup", "INT", "CHECK (writer_hostgroup>=0) NOT NULL PRIMARY KEY"),
        column(
            "backup_writer_hostgroup",
            "INT",
            "CHECK (backup_writer_hostgroup>=0 AND backup_writer_hostgroup<>writer_hostgroup) NOT NULL",
        ),
        column(
            "reader_hostgroup",
            "INT",
            "NOT NULL CHECK (reader_hostgroup<>writer_hostgroup AND backup_writer_hostgroup<>reader_hostgroup AND reader_hostgroup>0)",
        ),
        column(
            "offline_hostgroup",
            "INT",
            "NOT NULL CHECK (offline_hostgroup<>writer_hostgroup AND offline_hostgroup<>reader_hostgroup AND backup_writer_hostgroup<>offline_hostgroup AND offline_hostgroup>=0)",
        ),
        column("active", "INT", "CHECK (active IN (0,1)) NOT NULL DEFAULT 1"),
        column("max_writers", "INT", "NOT NULL CHECK (max_writers >= 0) DEFAULT 1"),
        column("writer_is_also_reader", "INT", "CHECK (writer_is_also_reader IN (0,1,2)) NOT NULL DEFAULT 0"),
        column("max_transactions_behind", "INT", "CHECK (max_transactions_behind>=0) NOT NULL DEFAULT 0"),
        column("comment", "VARCHAR", ""),
    ],
    primary_key: &["writer_hostgroup"],
    unique: &[&["reader_hostgroup"], &["offline_hostgroup"], &["backup_writer_hostgroup"]],
    autoincrement: false,
    secrets: &[],
};

pub(super) static MYSQL_GROUP_REPLICATION_HOSTGROUPS: TableDescription =
    TableDescription { name: "mysql_group_replication_hostgroups", ..MYSQL_GALERA_HOSTGROUPS };
