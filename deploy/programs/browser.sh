# shellcheck shell=bash
# Sourced by deploy/programs.sh: what checks and drives the web console. The build needs none of it.

# TypeScript, Biome, Playwright and axe-core, in the versions of the lock file.
install_console_tools() {
    local source=node/tests/web/browser own=${QUORUMSQL_BROWSER_MODULES%/*}
    [ -d "$own/node_modules" ] && cmp -s "$source/package-lock.json" "$own/package-lock.json" && return
    command -v npm >/dev/null || packages nodejs npm
    say "installing TypeScript, Biome, Playwright and axe-core"
    mkdir -p "$own"
    cp "$source"/package*.json "$own/" || die "cannot write to $own"
    (cd "$own" && npm ci --silent --no-audit --no-fund --ignore-scripts) || die "npm failed"
}

install_browser() {
    dpkg -s chromium fonts-dejavu-core >/dev/null 2>&1 ||
        apt_install --no-install-recommends chromium fonts-dejavu-core
    install_console_tools
}
