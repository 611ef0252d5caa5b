# shellcheck shell=bash
# Sourced by deploy/testing/programs.sh: what checks and drives the web console. The build needs none of it.

# TypeScript, Biome, Playwright and axe-core, in the versions of the lock file.
install_console_tools() {
    npm_install "TypeScript, Biome, Playwright and axe-core" \
        node/tests/web/browser "${QUORUMSQL_BROWSER_MODULES%/*}" --ignore-scripts
}

install_browser() {
    install_console_tools
    packages chromium fonts-dejavu-core
}
