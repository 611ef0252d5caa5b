# shellcheck shell=bash
# Sourced by deploy/programs.sh.

# For --long: the servers' own tests, which node/tests/server_suites runs through a node.
install_server_suites() {
    # This package depends on the server of its own version.
    newest_packages --no-install-recommends mariadb-test
    install_postgres_suite
}

# Debian has PostgreSQL's regression tests only in the source package.
install_postgres_suite() {
    local suite=$QUORUMSQL_POSTGRES_SUITE server libraries=/usr/lib/postgresql/15/lib
    server=$(dpkg-query -Wf '${Version}' postgresql-15)
    [ "$(cat "$suite/installed" 2>/dev/null)" = "$server" ] && return
    packages --no-install-recommends postgresql-server-dev-15 bzip2
    say "installing the regression tests of PostgreSQL 15"
    rm -rf "$suite"
    mkdir -p "$suite/apt"
    fetch_from Debian "the source of PostgreSQL 15" download_source postgresql-15 "$suite/apt"
    tar -xf "$suite"/apt/*.orig.tar.* -C "$suite" --strip-components=4 --wildcards '*/src/test/regress' ||
        die "cannot unpack PostgreSQL's regression tests"
    rm -r "$suite/apt"
    cc -shared -fPIC -D_GNU_SOURCE -I/usr/include/postgresql/15/server -o "$suite/regress.so" "$suite/regress.c" ||
        die "the library of PostgreSQL's regression tests does not build"
    ln -s "$libraries/autoinc.so" "$libraries/refint.so" "$suite/"
    echo "$server" >"$suite/installed"
}

# download_source PACKAGE FOLDER: the newest source that the mirror has; some lack those of security
# updates. The lists of sources stay in FOLDER, so the machine's own do not change.
download_source() (
    cd "$2" && mkdir -p lists/partial sources || exit
    # shellcheck disable=SC2016 # apt expands them.
    apt-get indextargets --format 'deb-src $(REPO_URI) $(RELEASE) main' 'Origin: Debian' 'Component: main' |
        sort -u >sources/debian.list
    local version options=(-qq -o "Dir::Etc::SourceParts=$2/sources" -o Dir::Etc::SourceList=/dev/null
        -o "Dir::State::Lists=$2/lists" -o "Dir::Cache=$2" -o APT::Sandbox::User=root)
    apt-get "${options[@]}" update || exit
    for version in $(apt-cache "${options[@]}" showsrc "$1" | sed -n 's/^Version: //p' | sort -urV); do
        apt-get "${options[@]}" source --download-only "$1=$version" && exit
        rm -f ./*.orig.tar.*
    done
    exit 1
)
