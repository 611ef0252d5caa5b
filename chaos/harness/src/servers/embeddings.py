"""An OpenAI-compatible endpoint: embeddings.py MODEL_FOLDER PORT DIRECTORY MAX_TOKENS mean|cls.

Its one port speaks HTTP and HTTPS, and is a proxy that leads only to itself. Every text that it
is asked for becomes a line of JSON in DIRECTORY/texts.
"""

import base64
import json
import socket
import ssl
import sys
import threading
from functools import cache
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import numpy as np
import onnxruntime
import tokenizers

AZURE_PATH = "/openai/deployments/small/embeddings?api-version=2024-10-21"
PROXY_LOGIN = "Basic " + base64.b64encode(b"ann:secret").decode()
TLS_HANDSHAKE = b"\x16"

folder, port, directory = Path(sys.argv[1]), int(sys.argv[2]), Path(sys.argv[3])
max_tokens, pooling = int(sys.argv[4]), sys.argv[5]
tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
tls.load_cert_chain(directory / "server.pem")
options = onnxruntime.SessionOptions()
options.intra_op_num_threads = 1
model = onnxruntime.InferenceSession(folder / "model.onnx", options)
tokenizer = tokenizers.Tokenizer.from_file(folder / "tokenizer.json").compile()
truncation = tokenizers.Truncation(max_tokens)
lock = threading.Lock()


@cache
def embed(text: str) -> np.ndarray:
    """Returns the pooled vectors of the tokens, scaled to length 1."""
    ids = np.array([tokenizer.encode(text, padding=None, truncation=truncation).ids])
    inputs = {
        "input_ids": ids,
        "attention_mask": np.ones_like(ids),
        "token_type_ids": np.zeros_like(ids),
        "position_ids": np.arange(ids.size)[None],
    }
    tokens = model.run(None, {it.name: inputs[it.name] for it in model.get_inputs()})[
        0
    ][0]
    pooled = tokens[0] if pooling == "cls" else tokens.mean(0)
    return (pooled / np.linalg.norm(pooled)).astype("<f4")


def encode(vector: np.ndarray, form: str | None) -> str | list[float]:
    """Returns the vector in the request's `encoding_format`."""
    if form == "base64":
        return base64.b64encode(vector.tobytes()).decode()
    return vector.tolist()


class Handler(BaseHTTPRequestHandler):
    """Serves POST /v1/embeddings, and the same as Azure does."""

    def setup(self) -> None:
        """Begins TLS if the client does."""
        if self.request.recv(1, socket.MSG_PEEK) == TLS_HANDSHAKE:
            self.request = tls.wrap_socket(self.request, server_side=True)
        super().setup()

    def do_CONNECT(self) -> None:
        """Opens a tunnel, and serves the request in it."""
        if self.headers["Proxy-Authorization"] != PROXY_LOGIN:
            self.send_error(407)
            return
        (directory / "tunnel").touch()
        self.send_response(200)
        self.end_headers()
        self.setup()
        self.close_connection = False

    def do_POST(self) -> None:
        """Answers one request."""
        request = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        has_key = (
            self.headers["api-key"] == "azure-key"
            and "Authorization" not in self.headers
        )
        if self.path != (AZURE_PATH if has_key else "/v1/embeddings"):
            self.send_error(404)
            return
        texts = request["input"]
        texts = [texts] if isinstance(texts, str) else texts
        with lock, (directory / "texts").open("a") as file:
            file.write("".join(json.dumps(text) + "\n" for text in texts))
            vectors = [embed(text) for text in texts]
        poison = (directory / "poison").read_text()
        if poison and any(poison in text for text in texts):
            self.send_error(500)
            return
        form = request.get("encoding_format")
        data = [
            {"object": "embedding", "index": index, "embedding": encode(vector, form)}
            for index, vector in enumerate(vectors)
        ]
        answer = {"object": "list", "model": request["model"], "data": data}
        body = json.dumps(answer).encode()
        self.send_response(200)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


ThreadingHTTPServer(("127.0.0.1", port), Handler).serve_forever()
