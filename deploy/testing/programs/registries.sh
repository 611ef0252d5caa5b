# shellcheck shell=bash
# Sourced by deploy/testing/install.sh: says what to do when a download fails.

# fetch_from REGISTRY WHAT COMMAND...: runs the command that gets WHAT, and ends the script if it fails.
fetch_from() { "${@:3}" || cannot_get "$1" "$2"; }

# cannot_get REGISTRY WHAT
cannot_get() {
    local registry=$1 remedy
    case "$registry" in
        Debian) remedy="name a mirror in apt's sources, or a proxy in http_proxy" ;;
        crates.io) remedy="name a mirror in $HOME/.cargo/config.toml" ;;
        PyPI) remedy="name a mirror in PIP_INDEX_URL" ;;
        npm) remedy="name a mirror in NPM_CONFIG_REGISTRY" ;;
        Go) registry="the Go module proxy" remedy="name a mirror in GOPROXY" ;;
        "Maven Central") remedy="name a mirror in $HOME/.m2/settings.xml" ;;
        conda-forge) remedy="take micromamba off the PATH, so that other sources are used" ;;
        "Hugging Face") remedy="name a mirror in HF_ENDPOINT, or copy model.onnx and tokenizer.json into $QUORUMSQL_MODEL" ;;
    esac
    die "cannot get $2 from $registry. If this machine does not reach $registry, $remedy. Then run the same command again."
}
