# shellcheck shell=bash
# Sourced by deploy/testing/programs.sh: what node/tests/observe needs.

# Prometheus with promtool, and the official OpenTelemetry protocol packages for a collector.
install_observers() {
    server_packages prometheus
    [ "${debian_release:?}" = bookworm ] || server_packages promtool
    "$QUORUMSQL_OTLP_PYTHON" -c 'import grpc, opentelemetry.proto' 2>/dev/null && return
    say "installing grpcio and opentelemetry-proto"
    pip_install "$QUORUMSQL_OTLP_PYTHON" --no-compile \
        grpcio==1.86.1 opentelemetry-proto==1.46.2 protobuf==7.37.1
}
