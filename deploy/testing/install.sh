# Sourced by deploy/demo and deploy/test: installs what is missing. Each function says what it
# does before it does it, and does nothing when the thing is there.

say() { printf '\033[1m== %s\033[0m\n' "$*"; }
die() { printf 'error: %s\n' "$*" | tee -a "${errors_file:-/dev/null}" >&2; exit 1; }

programs=$PWD/target/deploy

# shellcheck source=deploy/testing/programs/registries.sh
. deploy/testing/programs/registries.sh
# shellcheck source=deploy/testing/programs/apt.sh
. deploy/testing/programs/apt.sh
# shellcheck source=deploy/testing/programs/toolchain.sh
. deploy/testing/programs/toolchain.sh
# shellcheck source=deploy/testing/programs/languages.sh
. deploy/testing/programs/languages.sh

# MySQL 9 exists in Debian sid only: a chroot keeps it away from the host. `testing` on a day when sid cannot be installed.
mysql9() {
    [ -e "$QUORUMSQL_SID/installed" ] && return
    local suite
    for suite in sid testing; do
        say "installing MySQL 9 from $suite into $QUORUMSQL_SID"
        bootstrap "$suite" "$QUORUMSQL_SID" mysql-server-core,mysql-client-core && return
        say "$suite cannot be installed today: $(tail -1 "$QUORUMSQL_SID.log")"
    done
    cannot_get Debian "MySQL 9 of sid or testing (log: $QUORUMSQL_SID.log)"
}

# pip_install PYTHON ARG...: installs into the virtual environment of that interpreter, and makes it if need be.
pip_install() {
    local python=$1; shift
    if [ ! -x "${python%/*}/pip" ]; then
        install_python
        "$(python_program)" -m venv "${python%/bin/python}" || die "python3 -m venv failed"
    fi
    fetch_from PyPI "$*" "$python" -m pip -q --disable-pip-version-check install "$@"
}

# npm_install WHAT SOURCE TARGET [OPTION]: the packages of the lock file in SOURCE, into TARGET/node_modules.
npm_install() {
    local what=$1 source=$2 own=$3
    cmp -s "$source/package-lock.json" "$own/installed" && return
    install_node
    say "installing $what"
    mkdir -p "$own" && cp "$source"/package*.json "$own/" || die "cannot write to $own"
    fetch_from npm "$what" env -C "$own" npm ci --loglevel=error --no-audit --no-fund "${@:4}"
    cp "$source/package-lock.json" "$own/installed"
}

# Python client libraries, in a virtual environment under target/.
python_clients() {
    "$QUORUMSQL_PYTHON" -c 'import pymysql, psycopg, cryptography, mysql.connector, asyncpg' 2>/dev/null && return
    say "installing PyMySQL, mysql-connector-python, psycopg 3 and asyncpg"
    pip_install "$QUORUMSQL_PYTHON" --no-compile \
        pymysql==1.2.4 mysql-connector-python==26.10.0 'psycopg[binary]==3.3.11' asyncpg==0.32.0 cryptography==51.0.1
}

# Ansible's modules for ProxySQL, beside the Python clients. Of the large package `ansible` only that collection is unpacked.
ansible_modules() {
    "$QUORUMSQL_PYTHON" -c 'import ansible_collections.community.proxysql.plugins.modules.proxysql_scheduler' 2>/dev/null && return
    packages unzip
    say "installing ansible-core and community.proxysql"
    local wheel=target/deploy/ansible-15.1.0-py3-none-any.whl site
    site=$("$QUORUMSQL_PYTHON" -c 'import site; print(site.getsitepackages()[0])')
    pip_install "$QUORUMSQL_PYTHON" --no-compile ansible-core==2.22.1
    fetch_from PyPI ansible==15.1.0 "$QUORUMSQL_PYTHON" -m pip -q download --no-deps -d target/deploy ansible==15.1.0
    unzip -q -o "$wheel" 'ansible_collections/community/proxysql/*' -d "$site" && rm "$wheel" || die "cannot unpack $wheel"
}

# dolphie, in an environment of its own: it pins other versions of the client libraries.
dolphie() {
    local own=target/deploy/dolphie
    [ -x "$own/bin/dolphie" ] && return
    say "installing dolphie 6.18.0"
    pip_install "$own/bin/python" --no-compile dolphie==6.18.0
}

# Go 1.21 and later fetch a newer Go where a module needs one. Debian 12 has 1.19, but that of Debian 13 runs there.
golang() {
    [[ $(go env GOVERSION 2>/dev/null) > go1.21 ]] && return
    from_sources "deb $(debian_mirror) trixie main" unpack "$programs/go" golang-1.24-{go,src}
    mkdir -p "$programs/bin"
    ln -sfn ../go/usr/lib/go-1.24/bin/go "$programs/bin/go"
    hash -r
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
    local suites=(github.com/go-sql-driver/mysql)
    if [ -n "${QUORUMSQL_LONG:-}" ]; then suites+=(github.com/jackc/pgx/v5{,/pgconn,/pgxpool,/stdlib}); fi
    go test -C node/tests/compatibility/drivers/go -vet=off -c -o "${QUORUMSQL_CORPUS_GO%/*}/" "${suites[@]}" ||
        die "go test -c of the drivers' own tests failed"
}

# Node.js drivers of the corpus, in the versions of their lock file.
node_clients() {
    npm_install "mysql2, node-postgres and Sequelize" node/tests/compatibility/drivers/node "${QUORUMSQL_NODE_MODULES%/*}"
}

# JDBC drivers of the corpus and its program.
java_clients() {
    local source=node/tests/compatibility/drivers/java own=target/deploy/java
    cmp -s "$source/pom.xml" "$own/pom.xml" && cmp -s "$source/Corpus.java" "$own/Corpus.java" && return
    install_jdk
    command -v mvn >/dev/null || packages maven
    say "installing pgjdbc"
    rm -rf "$own" && mkdir -p "$own" || die "cannot write to $own"
    fetch_from "Maven Central" "the JDBC drivers" mvn -q -B -f "$source/pom.xml" dependency:copy-dependencies "-DoutputDirectory=$PWD/$own"
    javac -cp "$own/*" -d "$own" "$source/Corpus.java" && cp "$source/pom.xml" "$source/Corpus.java" "$own/" || die "javac failed"
}
