# shellcheck shell=bash
# Sourced by deploy/testing/programs.sh: what builds and judges the packages in node/tests/package.
: "${programs:?}"

# go_program NAME PACKAGE VERSION: in a module of its own, because `go install` refuses one that has exclusions.
go_program() {
    [ -x "$programs/bin/$1" ] && return
    golang
    say "building $1 $3"
    local module
    module=$(mktemp -d)
    (cd "$module" && go mod init program && fetch_from Go "$1" go get "$2@$3" &&
        go build -o "$programs/bin/$1" "$2") || die "$1 does not build"
    rm -r "$module"
}

install_helm() {
    local helm=4.2.0
    if has_micromamba; then
        conda_forge helm "kubernetes-helm=$helm"
        mkdir -p "$programs/bin"
        ln -sfn ../helm/bin/helm "$programs/bin/helm"
    else
        go_program helm helm.sh/helm/v4/cmd/helm "v$helm"
    fi
}

install_package_judges() {
    packages systemd dpkg-dev
    if [ -n "${QUORUMSQL_LONG:-}" ]; then packages lintian; fi
    install_helm
    local compose=5.5.1
    if has_micromamba; then
        conda_program docker-compose "$compose"
    else
        go_program docker-compose github.com/docker/compose/v5/cmd "v$compose"
    fi
}
