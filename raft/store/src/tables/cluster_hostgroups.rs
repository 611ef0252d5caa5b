//! The hostgroups of a cluster of MySQL servers: Galera, Group Replication, Aurora.

use super::description::{ACTIVE, PLAIN, TableDescription, column};

pub(super) static MYSQL_GALERA_HOSTGROUPS: TableDescription = TableDescription {
    name: "mysql_galera_hostgroups",
    since: 3,
    columns: &[
        column(
            "writer_hostgroup",
            "INT",
            "CHECK (writer_hostgroup>=0) NOT NULL PRIMARY KEY",
        ),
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
        ACTIVE,
        column(
            "max_writers",
            "INT",
            "NOT NULL CHECK (max_writers >= 0) DEFAULT 1",
        ),
        column(
            "writer_is_also_reader",
            "INT",
            "CHECK (writer_is_also_reader IN (0,1,2)) NOT NULL DEFAULT 0",
        ),
        column(
            "max_transactions_behind",
            "INT",
            "CHECK (max_transactions_behind>=0) NOT NULL DEFAULT 0",
        ),
        column("comment", "VARCHAR", ""),
    ],
    primary_key: &["writer_hostgroup"],
    unique: &[
        &["reader_hostgroup"],
        &["offline_hostgroup"],
        &["backup_writer_hostgroup"],
    ],
    ..PLAIN
};

pub(super) static MYSQL_GROUP_REPLICATION_HOSTGROUPS: TableDescription = TableDescription {
    name: "mysql_group_replication_hostgroups",
    ..MYSQL_GALERA_HOSTGROUPS
};

pub(super) static MYSQL_AWS_AURORA_HOSTGROUPS: TableDescription = TableDescription {
    name: "mysql_aws_aurora_hostgroups",
    since: 4,
    columns: &[
        column(
            "writer_hostgroup",
            "INT",
            "CHECK (writer_hostgroup>=0) NOT NULL",
        ),
        column(
            "reader_hostgroup",
            "INT",
            "CHECK (reader_hostgroup<>writer_hostgroup AND reader_hostgroup>0) NOT NULL",
        ),
        ACTIVE,
        column("aurora_port", "INT", "NOT NULL DEFAULT 3306"),
        column(
            "domain_name",
            "VARCHAR",
            "CHECK (SUBSTR(domain_name,1,1) = '.') NOT NULL",
        ),
        column(
            "max_lag_ms",
            "INT",
            "CHECK (max_lag_ms>= 10 AND max_lag_ms <= 600000) NOT NULL DEFAULT 600000",
        ),
        column(
            "check_interval_ms",
            "INT",
            "CHECK (check_interval_ms >= 100 AND check_interval_ms <= 600000) NOT NULL DEFAULT 1000",
        ),
        column(
            "check_timeout_ms",
            "INT",
            "CHECK (check_timeout_ms >= 80 AND check_timeout_ms <= 3000) NOT NULL DEFAULT 800",
        ),
        column(
            "writer_is_also_reader",
            "INT",
            "CHECK (writer_is_also_reader IN (0,1)) NOT NULL DEFAULT 0",
        ),
        column(
            "new_reader_weight",
            "INT",
            "CHECK (new_reader_weight >= 0 AND new_reader_weight <=10000000) NOT NULL DEFAULT 1",
        ),
        column(
            "add_lag_ms",
            "INT",
            "CHECK (add_lag_ms >= 0 AND add_lag_ms <= 600000) NOT NULL DEFAULT 30",
        ),
        column(
            "min_lag_ms",
            "INT",
            "CHECK (min_lag_ms >= 0 AND min_lag_ms <= 600000) NOT NULL DEFAULT 30",
        ),
        column(
            "lag_num_checks",
            "INT",
            "CHECK (lag_num_checks >= 1 AND lag_num_checks <= 16) NOT NULL DEFAULT 1",
        ),
        column("comment", "VARCHAR", ""),
    ],
    primary_key: &["writer_hostgroup"],
    unique: &[&["reader_hostgroup"]],
    ..PLAIN
};
