"""An OTLP/gRPC collector that prints each span as a line of JSON.

Arguments: the port, and the files of its key, its certificate and its clients' authority.
"""

import json
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import grpc
from opentelemetry.proto.collector.trace.v1 import (
    trace_service_pb2,
    trace_service_pb2_grpc,
)
from opentelemetry.proto.trace.v1.trace_pb2 import Span, Status


def plain(attributes):
    return {
        pair.key: getattr(pair.value, pair.value.WhichOneof("value"))
        for pair in attributes
    }


def describe(span):
    return {
        "name": span.name,
        "kind": Span.SpanKind.Name(span.kind),
        "trace": span.trace_id.hex(),
        "id": span.span_id.hex(),
        "parent": span.parent_span_id.hex(),
        "start": span.start_time_unix_nano // 1000,
        "end": span.end_time_unix_nano // 1000,
        "failed": span.status.code == Status.STATUS_CODE_ERROR,
        "attributes": plain(span.attributes),
    }


class Collector(trace_service_pb2_grpc.TraceServiceServicer):
    def Export(self, request, context):
        headers = dict(context.invocation_metadata())
        for group in request.resource_spans:
            shared = {"resource": plain(group.resource.attributes), "headers": headers}
            for scope in group.scope_spans:
                for span in scope.spans:
                    print(json.dumps(describe(span) | shared), flush=True)
        return trace_service_pb2.ExportTraceServiceResponse()


def main():
    port, *files = sys.argv[1:]
    key, certificate, authority = (Path(file).read_bytes() for file in files)
    credentials = grpc.ssl_server_credentials(
        [(key, certificate)], authority, require_client_auth=True
    )
    server = grpc.server(ThreadPoolExecutor(1))
    trace_service_pb2_grpc.add_TraceServiceServicer_to_server(Collector(), server)
    server.add_secure_port(f"127.0.0.1:{port}", credentials)
    server.start()
    server.wait_for_termination()


main()
