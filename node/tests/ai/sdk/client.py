"""Runs sessions with the official MCP SDK for Python.

The input is a list of sessions, each with its steps; the output has what each session saw. An
argument "$key" stands for the value of `key` in the newest result that has one.
"""

import json
import ssl
import sys

import anyio
import httpx2
from mcp import Client, StdioServerParameters
from mcp.client.streamable_http import streamable_http_client


def transport(session):
    if "command" in session:
        return StdioServerParameters(command=session["command"], args=session["args"])
    web = httpx2.AsyncClient(
        verify=ssl.create_default_context(cafile=session["ca"]),
        headers={"Authorization": "Bearer " + session["token"]},
        timeout=90,
        trust_env=False,
    )
    return streamable_http_client(session["url"], http_client=web)


async def take(client, step, known):
    if "resource" in step:
        return await client.read_resource(step["resource"])
    if "prompt" in step:
        return await client.get_prompt(step["prompt"], step["arguments"])
    arguments = {
        name: known[value[1:]]
        if isinstance(value, str) and value.startswith("$")
        else value
        for name, value in step["arguments"].items()
    }
    result = await client.call_tool(step["tool"], arguments)
    known.update(result.structured_content)
    return result


async def run(session):
    async with Client(transport(session), mode=session["mode"]) as client:
        known = {}
        results = [await take(client, step, known) for step in session["steps"]]
        templates = (await client.list_resource_templates()).resource_templates
        return {
            "version": client.protocol_version,
            "tools": [tool.name for tool in (await client.list_tools()).tools],
            "resources": [
                str(resource.uri)
                for resource in (await client.list_resources()).resources
            ]
            + [template.uri_template for template in templates],
            "prompts": [
                prompt.name for prompt in (await client.list_prompts()).prompts
            ],
            "results": [
                result.model_dump(mode="json", by_alias=True) for result in results
            ],
        }


async def main():
    print(json.dumps([await run(session) for session in json.load(sys.stdin)]))


anyio.run(main)
