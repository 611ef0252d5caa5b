# shellcheck shell=bash
# Sourced by deploy/testing/install.sh: the languages of the tests' clients. Debian 12 has older ones,
# so conda-forge stands in where the machine lacks them.

# language_from_conda_forge PACKAGE VERSION PROGRAM...
language_from_conda_forge() {
    local program
    has_micromamba || die "the tests need $1 $2: install it, or micromamba"
    conda_forge "$1" "$1=$2"
    mkdir -p "${programs:?}/bin"
    for program in "${@:3}"; do ln -sfn "../$1/bin/$program" "$programs/bin/$program"; done
    hash -r
}

# .python-version names 3.14, because ONNX Runtime has no build for 3.15.
python_program() { echo "python$(<.python-version)"; }

install_python() {
    "$(python_program)" -c 'import ensurepip' 2>/dev/null && return
    language_from_conda_forge python "$(<.python-version)" "$(python_program)"
}

install_node() {
    is_at_least "$(node -p process.versions.node 2>/dev/null)" 26 && return
    language_from_conda_forge nodejs 26 node npm
}

install_jdk() {
    is_at_least "$(javac --version 2>/dev/null | cut -d' ' -f2)" 25 && return
    language_from_conda_forge openjdk 25 java javac
}
