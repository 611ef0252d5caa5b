"""An OpenAI-compatible endpoint for embeddings: embeddings.py MODEL_FOLDER PORT TEXTS_FILE.

Every text that it is asked for becomes a line of JSON in TEXTS_FILE.
"""

import base64
import json
import sys
import threading
from functools import cache
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import numpy as np
import onnxruntime
import tokenizers

MAX_TOKENS = 256

folder, port, texts_file = Path(sys.argv[1]), int(sys.argv[2]), Path(sys.argv[3])
options = onnxruntime.SessionOptions()
options.intra_op_num_threads = 1
model = onnxruntime.InferenceSession(folder / "model.onnx", options)
tokenizer = tokenizers.Tokenizer.from_file(str(folder / "tokenizer.json"))
tokenizer.no_padding()
tokenizer.enable_truncation(MAX_TOKENS)
lock = threading.Lock()


@cache
def embed(text: str) -> np.ndarray:
    """Returns the mean of the tokens' vectors, scaled to length 1."""
    ids = np.array([tokenizer.encode(text).ids])
    inputs = {
        "input_ids": ids,
        "attention_mask": np.ones_like(ids),
        "token_type_ids": np.zeros_like(ids),
    }
    mean = model.run(None, inputs)[0][0].mean(0)
    return (mean / np.linalg.norm(mean)).astype("<f4")


def encode(vector: np.ndarray, form: str | None) -> str | list[float]:
    """Returns the vector in the request's `encoding_format`."""
    if form == "base64":
        return base64.b64encode(vector.tobytes()).decode()
    return vector.tolist()


class Handler(BaseHTTPRequestHandler):
    """Serves POST /v1/embeddings."""

    def do_POST(self) -> None:
        """Answers one request."""
        request = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        if self.path != "/v1/embeddings":
            self.send_error(404)
            return
        texts = request["input"]
        texts = [texts] if isinstance(texts, str) else texts
        with lock, texts_file.open("a") as file:
            file.write("".join(json.dumps(text) + "\n" for text in texts))
            vectors = [embed(text) for text in texts]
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
