# shellcheck shell=bash
# Sourced by deploy/testing/programs.sh: the drivers of node/tests/protocol that no other test needs.

mariadb_jdbc_version=4.0.0

locate_mysql_drivers() {
    export QUORUMSQL_MARIADB_JDBC="${programs:?}/mariadb-jdbc/mariadb-java-client-$mariadb_jdbc_version.jar"
}

# After java_clients, which brings Maven.
install_mysql_drivers() {
    packages php-cli php-mysql
    [ -e "$QUORUMSQL_MARIADB_JDBC" ] && return
    say "installing MariaDB Connector/J $mariadb_jdbc_version"
    fetch_from "Maven Central" "MariaDB Connector/J" mvn -q -B dependency:copy \
        "-Dartifact=org.mariadb.jdbc:mariadb-java-client:$mariadb_jdbc_version" \
        "-DoutputDirectory=${QUORUMSQL_MARIADB_JDBC%/*}"
}
