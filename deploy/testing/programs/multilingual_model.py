"""Makes a folder of a multilingual model for the tests: multilingual_model.py FOLDER small|whole.

`small` has only the tokenizer, cut to the ids that the network of all-MiniLM-L6-v2 accepts.
`whole` has the real weights too, written as an ONNX graph, which spares installing PyTorch.
"""

import json
import shutil
import sys
from pathlib import Path

import numpy as np
from huggingface_hub import hf_hub_download

MODEL = "sentence-transformers/paraphrase-multilingual-MiniLM-L12-v2"
SMALL_VOCABULARY = 30_000
INPUTS = {
    "word": "input_ids",
    "position": "position_ids",
    "token_type": "token_type_ids",
}


def read(name: str) -> dict:
    """Returns one of the model's JSON files."""
    return json.loads(Path(hf_hub_download(MODEL, name)).read_bytes())


class Graph:
    """The operators and weights of a BERT encoder, for one text without padding."""

    def __init__(self, weights: dict[str, np.ndarray], config: dict) -> None:
        """Adds all layers."""
        self.weights, self.config = weights, config
        self.nodes: list[tuple[str, tuple[str, ...], str, dict]] = []
        word, position, kind = (
            self.add("Gather", f"embeddings.{table}_embeddings.weight", ids)
            for table, ids in INPUTS.items()
        )
        state = self.norm("embeddings", self.add("Add", word, kind), position)
        for layer in range(config["num_hidden_layers"]):
            name = f"encoder.layer.{layer}"
            state = self.attention(f"{name}.attention", state)
            inner = self.add("Gelu", self.dense(f"{name}.intermediate.dense", state))
            outer = self.dense(f"{name}.output.dense", inner)
            state = self.norm(f"{name}.output", outer, state)
        self.output = state

    def add(self, operator: str, *inputs: str, **attributes: object) -> str:
        """Adds an operator, and returns the name of its output."""
        output = f"value{len(self.nodes)}"
        self.nodes.append((operator, inputs, output, attributes))
        return output

    def constant(self, value: np.ndarray) -> str:
        """Adds a weight, and returns its name."""
        name = f"constant{len(self.weights)}"
        self.weights[name] = value
        return name

    def dense(self, name: str, state: str) -> str:
        """Adds a linear layer."""
        matrix = self.constant(self.weights[f"{name}.weight"].T)
        return self.add("Add", self.add("MatMul", state, matrix), f"{name}.bias")

    def norm(self, name: str, first: str, second: str) -> str:
        """Adds the normalized sum of two values."""
        weights = (f"{name}.LayerNorm.weight", f"{name}.LayerNorm.bias")
        total, epsilon = self.add("Add", first, second), self.config["layer_norm_eps"]
        return self.add("LayerNormalization", total, *weights, epsilon=epsilon)

    def attention(self, name: str, state: str) -> str:
        """Adds a block of self-attention."""
        size, heads = self.config["hidden_size"], self.config["num_attention_heads"]
        apart = self.constant(np.array([1, -1, heads, size // heads]))

        def by_head(part: str, *order: int) -> str:
            value = self.add("Reshape", self.dense(f"{name}.self.{part}", state), apart)
            return self.add("Transpose", value, perm=order)

        scores = self.add(
            "MatMul", by_head("query", 0, 2, 1, 3), by_head("key", 0, 2, 3, 1)
        )
        scale = self.constant(np.array((size // heads) ** -0.5, np.float32))
        shares = self.add("Softmax", self.add("Mul", scores, scale), axis=-1)
        mixed = self.add("MatMul", shares, by_head("value", 0, 2, 1, 3))
        mixed = self.add("Transpose", mixed, perm=[0, 2, 1, 3])
        joined = self.add("Reshape", mixed, self.constant(np.array([1, -1, size])))
        return self.norm(
            f"{name}.output", self.dense(f"{name}.output.dense", joined), state
        )


def write_network(file: Path) -> None:
    """Converts the model's weights. Only this needs the packages onnx and safetensors."""
    from onnx import TensorProto, helper, numpy_helper, save
    from safetensors.numpy import load_file

    bert = Graph(
        load_file(hf_hub_download(MODEL, "model.safetensors")), read("config.json")
    )
    nodes = [
        helper.make_node(op, ins, [out], **more) for op, ins, out, more in bert.nodes
    ]
    used = {name for node in nodes for name in node.input} & bert.weights.keys()
    tensor = helper.make_tensor_value_info
    graph = helper.make_graph(
        nodes,
        "bert",
        [tensor(name, TensorProto.INT64, [1, "tokens"]) for name in INPUTS.values()],
        [
            tensor(
                bert.output,
                TensorProto.FLOAT,
                [1, "tokens", bert.config["hidden_size"]],
            )
        ],
        [numpy_helper.from_array(bert.weights[name], name) for name in sorted(used)],
    )
    save(
        helper.make_model_gen_version(
            graph, opset_imports=[helper.make_opsetid("", 20)]
        ),
        file,
    )


folder, tokenizer = Path(sys.argv[1]), read("tokenizer.json")
(folder / "1_Pooling").mkdir(parents=True, exist_ok=True)
for settings in ("config.json", "sentence_bert_config.json", "1_Pooling/config.json"):
    shutil.copyfile(hf_hub_download(MODEL, settings), folder / settings)
if sys.argv[2] == "whole":
    write_network(folder / "model.onnx")
else:
    del tokenizer["model"]["vocab"][SMALL_VOCABULARY:]
    added = tokenizer["added_tokens"]
    tokenizer["added_tokens"] = [
        token for token in added if token["id"] < SMALL_VOCABULARY
    ]
# Last, since it tells the installer that the folder is complete.
(folder / "tokenizer.json").write_bytes(
    json.dumps(tokenizer, ensure_ascii=False).encode()
)
