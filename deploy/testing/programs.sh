# shellcheck shell=bash
# Sourced by deploy/test after deploy/testing/install.sh: where the programs of the tests are, and the
# installers of those that conda-forge has. Without micromamba they take longer ways.

: "${programs:?}"

# shellcheck source=deploy/testing/programs/servers.sh
. deploy/testing/programs/servers.sh
# shellcheck source=deploy/testing/programs/mysql-protocol.sh
. deploy/testing/programs/mysql-protocol.sh
# shellcheck source=deploy/testing/programs/site.sh
. deploy/testing/programs/site.sh
# shellcheck source=deploy/testing/programs/newest.sh
. deploy/testing/programs/newest.sh

# Tells the tests where an earlier run has installed their programs. Installs nothing.
locate_programs() {
    locate_debian_servers
    export PATH="$programs/bin:$PATH"
    export QUORUMSQL_BIN="$PWD/target/debug/quorumsql"
    export QUORUMSQL_PYTHON="$programs/venv/bin/python"
    export QUORUMSQL_GRPCURL="$programs/bin/grpcurl"
    export QUORUMSQL_TOXIPROXY="$programs/toxiproxy/server"
    export QUORUMSQL_CORPUS_GO="$programs/bin/corpus"
    export QUORUMSQL_CORPUS_JAVA="$programs/java:$programs/java/*"
    locate_mysql_drivers
    export QUORUMSQL_NODE_MODULES="$programs/node/node_modules"
    export QUORUMSQL_GRAPHILE_MODULES="$programs/graphile/node_modules"
    export QUORUMSQL_BROWSER_MODULES="$programs/browser/node_modules"
    export QUORUMSQL_MCP="$programs/mcp"
    export QUORUMSQL_NEWER_MARIADB_ROOT="$servers/mariadb"
    export QUORUMSQL_POSTGRES_SUITE="$servers/postgres-suite"
    export QUORUMSQL_PGVECTOR=$debian_postgres/bin
    if has_micromamba; then QUORUMSQL_PGVECTOR="$site_programs/postgresql-18/bin"; fi
    export QUORUMSQL_OTLP_PYTHON="$programs/otlp/bin/python"
    export QUORUMSQL_RELEASE="${QUORUMSQL_RELEASE:-$PWD/target/dist}"
    export QUORUMSQL_TOOLCHAIN="${QUORUMSQL_TOOLCHAIN:-$PWD/target/toolchain}"
    export QUORUMSQL_MODEL="$programs/model"
    export QUORUMSQL_SID=$servers/sid
    export QUORUMSQL_SITE_PROGRAMS=$site_programs
    export QUORUMSQL_PATRONI=$servers/patroni
    if [ -x "$site_programs/mysql-9/bin/mysqld" ]; then
        export QUORUMSQL_MYSQL9=${QUORUMSQL_MYSQL9:-$site_programs/mysql-9}
    fi
    export QUORUMSQL_PSQL_DIRS=$debian_postgres/bin
    local directory
    for directory in "$site_programs"/postgresql-{16,17,18}/bin; do
        if [ -x "$directory/psql" ]; then QUORUMSQL_PSQL_DIRS+=":$directory"; fi
    done
}

# shellcheck source=deploy/testing/programs/package.sh
. deploy/testing/programs/package.sh

has_micromamba() { command -v micromamba >/dev/null; }

# conda_forge NAME PACKAGE=VERSION...: installs the packages into target/deploy/NAME.
conda_forge() {
    local prefix=$programs/$1
    shift
    [ "$(cat "$prefix/installed" 2>/dev/null)" = "$*" ] && return
    # One at a time: all share a cache of packages, and two lanes may want the same prefix.
    {
        flock 8
        [ "$(cat "$prefix/installed" 2>/dev/null)" = "$*" ] && return
        say "installing $* from conda-forge"
        rm -rf "$prefix"
        fetch_from conda-forge "$*" micromamba create -q -y -p "$prefix" --override-channels -c conda-forge "$@" >/dev/null
        echo "$*" >"$prefix/installed"
    } 8>target/deploy/conda.lock
}

# conda_program NAME VERSION: links the program into target/deploy/bin. The prefix itself stays off
# the PATH, where its python and openssl would hide those of the system.
conda_program() {
    conda_forge "$1" "$1=$2"
    mkdir -p "$programs/bin"
    ln -sfn "../$1/bin/$1" "$programs/bin/$1"
}

# cargo_program NAME VERSION: a program written in Rust. Building one takes minutes.
cargo_program() {
    if has_micromamba; then
        conda_program "$1" "$2"
    elif [ ! -x "$programs/bin/$1" ]; then
        say "building $1 $2"
        # cargo-nextest and cargo-deny spend their time waiting; an optimised build gains nothing.
        fetch_from crates.io "$1" env -u CARGO_TARGET_DIR -u RUSTC_WORKSPACE_WRAPPER \
            cargo install --quiet --locked --debug --root "$programs" "$1" --version "$2"
    fi
}

install_nextest() { cargo_program cargo-nextest 0.9.132; }

# Checks licences, sources and banned crates (deny.toml).
install_cargo_deny() { cargo_program cargo-deny 0.19.0; }

# Builds the manual's site. Only conda-forge has it ready-made.
install_mdbook() {
    if has_micromamba; then conda_program mdbook 0.5.2; fi
}

install_grpcurl() {
    if has_micromamba; then conda_program grpcurl 1.9.3; else grpcurl; fi
}

install_mysql9() {
    if has_micromamba; then conda_server mysql-9; else mysql9; fi
}

# shellcheck source=deploy/testing/programs/kubernetes.sh
. deploy/testing/programs/kubernetes.sh

install_pgvector() {
    if has_micromamba; then conda_server postgresql-18; else install_debian_pgvector; fi
}

install_debian_pgvector() {
    if [ "$debian_release" = bookworm ]; then
        build_pgvector
    else
        server_packages "postgresql-$postgres_major-pgvector"
    fi
}

# Debian 12 has no pgvector, so the source in Debian 13 is built for PostgreSQL 15.
build_pgvector() {
    local source=$servers/pgvector
    [ -e "$source/installed" ] && return
    unpack "$debian_root" postgresql-server-dev-15
    say "building pgvector"
    from_sources "deb-src $(debian_mirror) trixie main" with_apt download_source pgvector "$source"
    tar -xf "$source"/pgvector_*.orig.tar.* -C "$source" --strip-components=1 || die "cannot unpack pgvector"
    make -s -C "$source" install with_llvm=no PG_CONFIG="$debian_postgres/bin/pg_config" ||
        die "pgvector does not build"
    touch "$source/installed"
}

install_newer_mariadb() {
    [ -e "$servers/mariadb/installed" ] && return
    say "installing MariaDB 11.8 from Debian 13 into $servers/mariadb"
    bootstrap trixie "$servers/mariadb" mariadb-server-core,mariadb-client-core ||
        cannot_get Debian "MariaDB 11.8 ($(tail -1 "$servers/mariadb.log"))"
}

# shellcheck source=deploy/testing/programs/plugins.sh
. deploy/testing/programs/plugins.sh

install_patroni() {
    server_packages etcd-server
    packages python3 python3-venv
    [ -x "$QUORUMSQL_PATRONI/bin/patroni" ] && return
    say "installing Patroni 4.1.6"
    /usr/bin/python3 -m venv "$QUORUMSQL_PATRONI" || die "python3 -m venv failed"
    pip_install "$QUORUMSQL_PATRONI/bin/python" 'patroni[etcd3,psycopg3]==4.1.6' 'psycopg[binary]==3.3.11'
}

# shellcheck source=deploy/testing/programs/observe.sh
. deploy/testing/programs/observe.sh

# Django, beside the Python clients.
install_django() {
    "$QUORUMSQL_PYTHON" -c 'import django' 2>/dev/null && return
    say "installing Django 6.1.4"
    pip_install "$QUORUMSQL_PYTHON" --no-compile django==6.1.4
}

# The official MCP SDKs for Python, beside the other clients, and for TypeScript.
install_mcp_sdks() {
    if ! "$QUORUMSQL_PYTHON" -c 'import importlib.metadata as m; m.version("mcp")' 2>/dev/null; then
        say "installing the MCP SDK for Python"
        pip_install "$QUORUMSQL_PYTHON" --no-compile mcp==2.4.1
    fi
    npm_install "the MCP SDK for TypeScript and oidc-provider" node/tests/ai/sdk "$QUORUMSQL_MCP/sdk" --ignore-scripts
}

# The embedding model all-MiniLM-L6-v2, and what runs it as an endpoint.
install_embedding_model() {
    local model=Xenova/all-MiniLM-L6-v2
    if ! "$QUORUMSQL_PYTHON" -c 'import onnxruntime, tokenizers' 2>/dev/null; then
        say "installing ONNX Runtime"
        pip_install "$QUORUMSQL_PYTHON" --no-compile \
            onnxruntime==1.32.0 tokenizers==1.0.1 numpy==2.6.0 huggingface_hub==2.10.0
    fi
    [ -e "$QUORUMSQL_MODEL/model.onnx" ] && [ -e "$QUORUMSQL_MODEL/tokenizer.json" ] && return
    say "downloading the model $model"
    mkdir -p "$QUORUMSQL_MODEL"
    fetch_from "Hugging Face" "the model $model" "$QUORUMSQL_PYTHON" - "$model" "$QUORUMSQL_MODEL" <<'PYTHON'
import shutil, sys
from huggingface_hub import hf_hub_download
try:
    for name in ("onnx/model.onnx", "tokenizer.json"):
        shutil.copy(hf_hub_download(sys.argv[1], name), sys.argv[2])
except Exception as error:
    sys.exit(str(error))
PYTHON
}

# multilingual_model small|whole: a model with a Unigram tokenizer, beside the embedding model.
multilingual_model() {
    local folder=$QUORUMSQL_MODEL/multilingual-$1
    [ -e "$folder/tokenizer.json" ] && return
    say "downloading a multilingual model ($1)"
    mkdir -p "$folder"
    if [ "$1" = whole ]; then
        pip_install "$QUORUMSQL_PYTHON" --no-compile onnx==1.24.0 safetensors==0.8.0
    else
        ln -sf ../model.onnx "$folder/model.onnx"
    fi
    fetch_from "Hugging Face" "a multilingual model" \
        "$QUORUMSQL_PYTHON" deploy/testing/programs/multilingual_model.py "$folder" "$1"
}

install_unigram_tokenizer() { multilingual_model small; }

# 470 MB, for --long.
install_multilingual_model() { multilingual_model whole; }

# The official conformance suite of MCP, for --long.
install_mcp_conformance() {
    install_node
    [ -x "$QUORUMSQL_MCP/conformance/node_modules/.bin/conformance" ] && return
    say "installing the conformance suite of MCP"
    fetch_from npm "the conformance suite of MCP" npm install --prefix "$QUORUMSQL_MCP/conformance" \
        --loglevel=error --no-audit --no-fund --ignore-scripts @modelcontextprotocol/conformance@0.1.16
}

# For --long: libraries with which hosts convert the schemas of tools. They need an older MCP SDK.
install_mcp_hosts() {
    local python=$QUORUMSQL_MCP/hosts/bin/python
    "$python" -c 'import importlib.metadata as m; m.version("langchain-mcp-adapters")' 2>/dev/null && return
    say "installing OpenAI's Agents SDK and LangChain"
    pip_install "$python" --no-compile \
        openai-agents==0.30.0 langchain-google-genai==4.6.0 langchain-mcp-adapters==0.3.2 mcp==1.30.0
}

# The applications of node/tests/compatibility/applications/long.rs.
install_long_applications() {
    server_packages mediawiki mediawiki-classes
    packages php-cli php-intl php-mbstring php-mysql php-pgsql php-xml
    npm_install graphile-worker node/tests/compatibility/applications/graphile "$programs/graphile"
}

# shellcheck source=deploy/testing/programs/server-suites.sh
. deploy/testing/programs/server-suites.sh

# shellcheck source=deploy/testing/programs/browser.sh
. deploy/testing/programs/browser.sh

install_linters() {
    local ruff=0.16.9
    if has_micromamba; then
        conda_program shellcheck 0.11.0
        conda_program ruff "$ruff"
        return
    fi
    mkdir -p "$programs/bin"
    if ! command -v shellcheck >/dev/null; then
        unpack_with_libraries "$programs/shellcheck" shellcheck
        ln -sfn ../shellcheck/usr/bin/shellcheck "$programs/bin/shellcheck"
    fi
    [ -x "$programs/bin/ruff" ] && return
    say "installing ruff $ruff"
    pip_install "$programs/ruff/bin/python" "ruff==$ruff"
    ln -sfn ../ruff/bin/ruff "$programs/bin/ruff"
}

install_actionlint() {
    if has_micromamba; then
        conda_program actionlint 1.7.12
    else
        go_program actionlint github.com/rhysd/actionlint/cmd/actionlint v1.7.7
    fi
}

# shellcheck source=deploy/testing/programs/tiers.sh
. deploy/testing/programs/tiers.sh
