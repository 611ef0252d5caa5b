"""Converts tools as OpenAI's Agents SDK does for strict mode, and as LangChain does for Gemini.

The input is the list of tools; the output lists what a conversion has lost. No model is called.
"""

import json
import sys

from agents.mcp import MCPServerStdio, MCPUtil
from jsonschema import Draft202012Validator
from langchain_google_genai._function_utils import (
    convert_to_genai_function_declarations,
)
from langchain_mcp_adapters.tools import convert_mcp_tool_to_langchain_tool
from mcp.types import Tool


def forms(schema):
    """The alternatives of a schema, without null."""
    return [it for it in schema.get("anyOf", [schema]) if it["type"] != "null"]


def strict_faults(path, ours, theirs):
    """Strict mode requires every property, so an optional one must take null."""
    ours, theirs = forms(ours)[-1], forms(theirs)[-1]
    if "items" in ours:
        yield from strict_faults(path, ours["items"], theirs["items"])
    for name, inner in ours.get("properties", {}).items():
        converted = theirs["properties"][name]
        takes_null = Draft202012Validator(converted).is_valid(None)
        if name not in ours.get("required", []) and not takes_null:
            yield f"OpenAI: {path}.{name} cannot be left out"
        yield from strict_faults(f"{path}.{name}", inner, converted)


def gemini_faults(path, ours, theirs):
    """Types and required properties stay. Of a union, the last alternative suffices."""
    ours, theirs = forms(ours)[-1], (theirs.any_of or [theirs])[-1]
    if theirs.type.value.lower() != ours["type"]:
        yield f"Gemini: {path} has become {theirs.type.value}"
        return
    if set(theirs.required or []) != set(ours.get("required", [])):
        yield f"Gemini: {path} requires {theirs.required}"
    if "items" in ours:
        yield from gemini_faults(path, ours["items"], theirs.items)
    for name, inner in ours.get("properties", {}).items():
        yield from gemini_faults(f"{path}.{name}", inner, theirs.properties[name])


def faults(listed):
    name, schema = listed["name"], listed["inputSchema"]
    # The conversions need a server and a connection, but use neither.
    server = MCPServerStdio({"command": "true"})
    strict = MCPUtil.to_function_tool(Tool(**listed), server, True)
    if strict.strict_json_schema:
        yield from strict_faults(name, schema, strict.params_json_schema)
    else:
        yield f"OpenAI: {name} is not strict"
    connection = {"transport": "stdio", "command": "true", "args": []}
    tool = convert_mcp_tool_to_langchain_tool(
        None, Tool(**listed), connection=connection
    )
    [converted] = convert_to_genai_function_declarations([tool])
    yield from gemini_faults(
        name, schema, converted.function_declarations[0].parameters
    )


print(json.dumps([fault for tool in json.load(sys.stdin) for fault in faults(tool)]))
