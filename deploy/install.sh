# Sourced by deploy/demo and deploy/test: installs what is missing on Debian 12. Each function says what it
# does before it does it, and does nothing when the thing is there.

say() { printf '\033[1m== %s\033[0m\n' "$*"; }
die() { printf 'error: %s\n' "$*" | tee -a "${errors_file:-/dev/null}" >&2; exit 1; }

[ "$(id -u)" = 0 ] || die "run as root: packages are installed and databases are started under their own accounts"

# shellcheck source=deploy/programs/registries.sh
. deploy/programs/registries.sh

# Runs a function that uses apt. Installers run side by side, and apt refuses a second user.
with_apt() {
    ( flock 9 && "$@" 9>&- ) 9>/var/lock/quorumsql-apt || exit 1
}

apt_update() { fetch_from Debian "the list of packages" apt-get update -qq; }

# Packages of the distribution. Options such as --no-install-recommends go to apt-get.
packages() { with_apt install_missing "$@"; }

install_missing() {
    local options=() missing=() word
    for word in "$@"; do
        if [[ $word == --* ]]; then options+=("$word"); else dpkg -s "$word" >/dev/null 2>&1 || missing+=("$word"); fi
    done
    [ ${#missing[@]} -eq 0 ] && return
    apt_update
    apt_install "${options[@]}" "${missing[@]}"
}

# A policy-rc.d keeps the packages' services from being started: tests start their own.
apt_install() {
    say "installing $*"
    local ours=
    if [ ! -e /usr/sbin/policy-rc.d ]; then
        printf '#!/bin/sh\nexit 101\n' >/usr/sbin/policy-rc.d
        chmod 755 /usr/sbin/policy-rc.d
        ours=yes
    fi
    DEBIAN_FRONTEND=noninteractive apt-get install -y -qq -o Dpkg::Options::=--force-confold "$@" >/tmp/quorumsql-apt.log 2>&1
    local installed=$?
    [ -z "$ours" ] || rm -f /usr/sbin/policy-rc.d
    [ "$installed" = 0 ] && return
    tail -3 /tmp/quorumsql-apt.log >&2
    cannot_get Debian "$*"
}

# rustc and cargo >= 1.90 with clippy and rustfmt; Debian's own are too old.
rust() {
    export PATH="$HOME/.cargo/bin:$PATH"
    local minor
    minor=$(cargo --version 2>/dev/null | sed -n 's/^cargo 1\.\([0-9]*\).*/\1/p')
    if [ "${minor:-0}" -lt 90 ]; then
        packages curl ca-certificates
        say "installing Rust: curl https://sh.rustup.rs | sh -s -- -y --profile default"
        curl --proto '=https' --tlsv1.2 -sSf https://sh.rustup.rs | sh -s -- -y --profile default ||
            die "cannot get Rust from rustup.rs. Install Rust 1.90 or newer, with clippy and rustfmt."
    fi
    packages build-essential
}

# MySQL 9 exists in Debian sid only: a chroot keeps it away from the host. `testing` on a day when sid cannot be installed.
mysql9() {
    [ -x "$QUORUMSQL_SID/usr/sbin/mysqld" ] && return
    packages debootstrap
    local suite
    for suite in sid testing; do
        say "installing MySQL 9 from $suite into $QUORUMSQL_SID"
        rm -rf "$QUORUMSQL_SID"
        debootstrap --variant=minbase --include=mysql-server-core,mysql-client-core "$suite" "$QUORUMSQL_SID" >/tmp/quorumsql-sid.log 2>&1 && return
        say "$suite cannot be installed today: $(tail -1 /tmp/quorumsql-sid.log)"
    done
    cannot_get Debian "MySQL 9 of sid or testing (log: /tmp/quorumsql-sid.log)"
}

# pip_install PYTHON ARG...: installs into the virtual environment of that interpreter, and makes it if need be.
pip_install() {
    local python=$1; shift
    if [ ! -x "${python%/*}/pip" ]; then
        packages python3 python3-venv
        python3 -m venv "${python%/bin/python}" || die "python3 -m venv failed"
    fi
    fetch_from PyPI "$*" "$python" -m pip -q --disable-pip-version-check install "$@"
}

# npm_install WHAT SOURCE TARGET [OPTION]: the packages of the lock file in SOURCE, into TARGET/node_modules.
npm_install() {
    local what=$1 source=$2 own=$3
    cmp -s "$source/package-lock.json" "$own/installed" && return
    command -v npm >/dev/null || packages nodejs npm
    say "installing $what"
    mkdir -p "$own" && cp "$source"/package*.json "$own/" || die "cannot write to $own"
    fetch_from npm "$what" env -C "$own" npm ci --loglevel=error --no-audit --no-fund "${@:4}"
    cp "$source/package-lock.json" "$own/installed"
}

# Python client libraries, in a virtual environment under target/.
python_clients() {
    "$QUORUMSQL_PYTHON" -c 'import pymysql, psycopg, cryptography, mysql.connector, asyncpg' 2>/dev/null && return
    say "installing PyMySQL, mysql-connector-python, psycopg 3 and asyncpg"
    pip_install "$QUORUMSQL_PYTHON" pymysql==1.2.4 mysql-connector-python==26.10.0 'psycopg[binary]==3.3.9' asyncpg==0.32.0 cryptography==50.0.2
}

# Ansible's modules for ProxySQL, beside the Python clients. Of the large package `ansible` only that collection is unpacked.
ansible_modules() {
    "$QUORUMSQL_PYTHON" -c 'import ansible_collections.community.proxysql.plugins.modules.proxysql_scheduler' 2>/dev/null && return
    packages unzip
    say "installing ansible-core and community.proxysql"
    local wheel=target/deploy/ansible-12.3.0-py3-none-any.whl site
    site=$("$QUORUMSQL_PYTHON" -c 'import site; print(site.getsitepackages()[0])')
    pip_install "$QUORUMSQL_PYTHON" --no-compile ansible-core==2.19.15
    fetch_from PyPI ansible==12.3.0 "$QUORUMSQL_PYTHON" -m pip -q download --no-deps -d target/deploy ansible==12.3.0
    unzip -q -o "$wheel" 'ansible_collections/community/proxysql/*' -d "$site" && rm "$wheel" || die "cannot unpack $wheel"
}

# dolphie, in an environment of its own: it pins other versions of the client libraries.
dolphie() {
    local own=target/deploy/dolphie
    [ -x "$own/bin/dolphie" ] && return
    say "installing dolphie 6.18.0"
    pip_install "$own/bin/python" --no-compile dolphie==6.18.0
}

# Go >= 1.23; Debian's own is too old.
golang() { command -v go >/dev/null || with_apt install_backported_go; }

install_backported_go() {
    grep -rqs bookworm-backports /etc/apt/sources.list /etc/apt/sources.list.d ||
        echo 'deb http://deb.debian.org/debian bookworm-backports main' >/etc/apt/sources.list.d/backports.list
    apt_update
    apt_install -t bookworm-backports golang-go
}

# grpcurl, built by Go.
grpcurl() {
    [ -x "$QUORUMSQL_GRPCURL" ] && return
    golang
    say "building grpcurl 1.9.4"
    GOBIN="$PWD/target/deploy/bin" fetch_from Go grpcurl go install github.com/fullstorydev/grpcurl/cmd/grpcurl@v1.9.4
}

# toxiproxy's server, built by Go.
toxiproxy() {
    [ -x "$QUORUMSQL_TOXIPROXY" ] && return
    golang
    say "building toxiproxy 2.12.0"
    GOBIN="${QUORUMSQL_TOXIPROXY%/*}" fetch_from Go toxiproxy go install github.com/Shopify/toxiproxy/v2/cmd/server@v2.12.0
}

# Go drivers of the corpus, and the tests that they bring along; Go itself sees what has changed.
go_clients() {
    golang
    fetch_from Go "go-sql-driver/mysql and pgx" go mod download -C node/tests/compatibility/drivers/go
    go build -C node/tests/compatibility/drivers/go -o "$QUORUMSQL_CORPUS_GO" . || die "go build of the corpus drivers failed"
    local pgx=github.com/jackc/pgx/v5
    go test -C node/tests/compatibility/drivers/go -c -o "${QUORUMSQL_CORPUS_GO%/*}/" \
        github.com/go-sql-driver/mysql $pgx $pgx/pgconn $pgx/pgxpool $pgx/stdlib || die "go test -c of the drivers' own tests failed"
}

# Node.js drivers of the corpus, in the versions of their lock file.
node_clients() {
    npm_install "mysql2, node-postgres and Sequelize" node/tests/compatibility/drivers/node "${QUORUMSQL_NODE_MODULES%/*}"
}

# JDBC drivers of the corpus and its program.
java_clients() {
    local source=node/tests/compatibility/drivers/java own=target/deploy/java
    cmp -s "$source/pom.xml" "$own/pom.xml" && cmp -s "$source/Corpus.java" "$own/Corpus.java" && return
    command -v javac >/dev/null || packages default-jdk-headless
    command -v mvn >/dev/null || packages maven
    say "installing pgjdbc"
    rm -rf "$own" && mkdir -p "$own" || die "cannot write to $own"
    fetch_from "Maven Central" "the JDBC drivers" mvn -q -B -f "$source/pom.xml" dependency:copy-dependencies "-DoutputDirectory=$PWD/$own"
    javac -cp "$own/*" -d "$own" "$source/Corpus.java" && cp "$source/pom.xml" "$source/Corpus.java" "$own/" || die "javac failed"
}
