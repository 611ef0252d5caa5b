# shellcheck shell=bash
# Sourced by deploy/programs.sh: what node/tests/observe needs.

# Prometheus with promtool, and the official OpenTelemetry protocol packages for a collector.
install_observers() {
    dpkg -s prometheus >/dev/null 2>&1 || apt_install --no-install-recommends prometheus
    "$QUORUMSQL_OTLP_PYTHON" -c 'import grpc, opentelemetry.proto' 2>/dev/null && return
    say "installing grpcio and opentelemetry-proto"
    python3 -m venv "${QUORUMSQL_OTLP_PYTHON%/bin/python}" || die "python3 -m venv failed"
    "$QUORUMSQL_OTLP_PYTHON" -m pip -q install --no-compile \
        grpcio==1.85.1 opentelemetry-proto==1.45.2 protobuf==7.37.1 || die "pip failed"
}
