# shellcheck shell=bash
# Sourced by deploy/testing/programs.sh: the database servers and proxies of this release of Debian or Ubuntu.

# Outside the checkout, which the servers' account may be unable to enter.
servers=/var/cache/quorumsql-test
debian_release=$(sed -n 's/^VERSION_CODENAME=//p' /etc/os-release 2>/dev/null)
debian_root=$servers/$debian_release

# The second tier needs extensions for exactly these versions. Other releases take what apt offers.
case "$debian_release" in
    bookworm) postgres_major=15 ;;
    trixie) postgres_major=17 ;;
    *) postgres_major='' ;;
esac

offered_postgres() { echo "${postgres_major:-$(offered_version postgresql)}"; }

locate_debian_servers() {
    local libraries modules unpacked=("$debian_root"/usr/lib/postgresql/*)
    debian_postgres=$debian_root/usr/lib/postgresql/${postgres_major:-${unpacked[-1]##*/}}
    libraries=$debian_root/usr/lib/$(uname -m)-linux-gnu
    modules=("$libraries"/perl5/*)
    export QUORUMSQL_DEBIAN_ROOT=$debian_root
    export QUORUMSQL_POSTGRES=${QUORUMSQL_POSTGRES:-$debian_postgres/bin}
    export PATH=$debian_postgres/bin:$debian_root/usr/bin:$debian_root/usr/sbin:$PATH:/usr/sbin
    export LD_LIBRARY_PATH=$libraries${LD_LIBRARY_PATH:+:$LD_LIBRARY_PATH}
    export MARIADB_PLUGIN_DIR=$libraries/libmariadb3/plugin PERL5LIB=${modules[0]}
    export LUA_PATH="$debian_root/usr/share/sysbench/?.lua;;"
}

server_packages() { unpack_with_libraries "$debian_root" "$@"; }

install_mariadb_and_postgres() {
    local postgres mariadb series=''
    postgres=$(offered_postgres) mariadb=$(offered_version mariadb-server)
    [[ -n $postgres && -n $mariadb ]] || cannot_get Debian "MariaDB and PostgreSQL"
    # Older packages have their series in their names.
    is_at_least "$mariadb" 10.11 || series=-${mariadb%.*}
    # libmariadb3 too, because its dependency mariadb-common would take over /etc/mysql/my.cnf.
    # libdbi-perl would upgrade Perl.
    server_packages libmariadb3 libdbi-perl libdbd-mariadb-perl \
        mariadb-{server,client}{,-core}"$series" mariadb-backup postgresql{,-client}-"$postgres"
}

# The extensions of dataplane/tests/extensions.
install_postgres_extensions() {
    local control
    server_packages postgresql-"$postgres_major"-{postgis-3,postgis-3-scripts,partman,cron} "postgresql-plpython3-$postgres_major"
    # The package's script would make these links.
    for control in "$debian_root/usr/share/postgresql/$postgres_major"/extension/*-3.control; do
        ln -sfnr "$control" "${control%-3.control}.control"
    done
    install_debian_pgvector
}

# For --long: the services' units and accounts, which two tests install in their sandboxes.
install_server_units() {
    server_packages mysql-common mariadb-common
    packages adduser ssl-cert ucf
}
