"""An OTLP/gRPC collector that accepts and discards spans. The argument is its address."""

import sys
from concurrent.futures import ThreadPoolExecutor

import grpc

SERVICE = "opentelemetry.proto.collector.trace.v1.TraceService"

export = grpc.unary_unary_rpc_method_handler(lambda request, context: b"")
handler = grpc.method_handlers_generic_handler(SERVICE, {"Export": export})
server = grpc.server(ThreadPoolExecutor(1), [handler])
server.add_insecure_port(sys.argv[1])
server.start()
server.wait_for_termination()
