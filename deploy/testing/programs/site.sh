# shellcheck shell=bash
# Sourced by deploy/testing/programs.sh: conda-forge's database servers, and the other programs of the site of
# `quorumsql-chaos promotion`.

site_programs=${servers:?}/site

# The pgBackRest of Debian 12 knows no PostgreSQL after 15. That of Debian 13 needs its own C library.
install_pgbackrest() {
    local root=$site_programs/trixie
    [ -x "$site_programs/pgbackrest" ] && return
    packages libpq5 libxml2
    from_sources "deb $(debian_mirror) trixie main" unpack "$root" pgbackrest libc6 libssh2-1t64 libssl3t64
    wrap "$root" "$root/usr/bin/pgbackrest" "$site_programs/pgbackrest" "$site_programs/pgbackrest"
}

# conda_server NAME: installs a version of a server, in the one place where all tests look for it.
conda_server() {
    local wanted
    case "$1" in
        postgresql-14) wanted=(postgresql=14.23) ;;
        postgresql-15) wanted=(postgresql=15.18) ;;
        postgresql-16) wanted=(postgresql=16.14) ;;
        postgresql-17) wanted=(postgresql=17.10) ;;
        postgresql-18) wanted=(postgresql=18.6 pgvector=0.8.1) ;;
        mysql-5.7) wanted=(mysql=5.7.20) ;;
        mysql-8.0) wanted=(mysql-server=8.0 mysql-client=8.0) ;;
        mysql-8.4) wanted=(mysql-server=8.4 mysql-client=8.4) ;;
        mysql-9) wanted=(mysql-server=9.6.0 mysql-client=9.6.0) ;;
        *) die "$1 cannot be installed on this release of Debian" ;;
    esac
    has_micromamba || die "$1 needs micromamba"
    programs=$site_programs conda_forge "$1" "${wanted[@]}"
    # This build looks for the texts of its errors in the wrong directory.
    [ "$1" != mysql-5.7 ] || ln -sf share/mysql/english/errmsg.sys "$site_programs/$1/"
}

# For the tests of rebuilds by the clone plugin.
install_site_mysql() {
    if has_micromamba; then conda_server mysql-8.4; fi
}

# The old side of a major upgrade. Debian's 15.20 gives columns the option pg_attver, at which
# pg_upgrade 18.6 fails. Without micromamba, the tests upgrade Debian's version to itself.
install_older_postgres() {
    if has_micromamba; then conda_server postgresql-15; fi
}

# For --long: the versions that `--version` chooses, those on which printed SQL is run, and each psql.
install_site_versions() {
    local name
    for name in postgresql-{14,16,17,18} mysql-{5.7,8.0,8.4,9}; do conda_server "$name"; done
    install_newest_postgres
    install_newest_mysql
}
