// Runs sessions with the official MCP SDK for TypeScript, as client.py does with that for Python.
// NODE_EXTRA_CA_CERTS names the nodes' authority.
const { Client, StreamableHTTPClientTransport } = require("@modelcontextprotocol/client");
const { StdioClientTransport } = require("@modelcontextprotocol/client/stdio");

function transport({ command, args, url, token }) {
  if (command) return new StdioClientTransport({ command, args });
  const requestInit = { headers: { Authorization: `Bearer ${token}` } };
  return new StreamableHTTPClientTransport(new URL(url), { requestInit });
}

async function take(client, step, known) {
  if (step.resource) return client.readResource({ uri: step.resource });
  if (step.prompt) return client.getPrompt({ name: step.prompt, arguments: step.arguments });
  const resolve = ([name, value]) => [name, value[0] === "$" ? known[value.slice(1)] : value];
  const given = Object.fromEntries(Object.entries(step.arguments).map(resolve));
  const result = await client.callTool({ name: step.tool, arguments: given });
  Object.assign(known, result.structuredContent);
  return result;
}

async function run(session) {
  const options = { versionNegotiation: { mode: session.mode } };
  const client = new Client({ name: "quorumsql-test", version: "1" }, options);
  await client.connect(transport(session));
  const [known, results] = [{}, []];
  for (const step of session.steps) results.push(await take(client, step, known));
  const seen = {
    version: client.getNegotiatedProtocolVersion(),
    tools: (await client.listTools()).tools.map((tool) => tool.name),
    resources: [
      ...(await client.listResources()).resources.map((resource) => resource.uri),
      ...(await client.listResourceTemplates()).resourceTemplates.map((one) => one.uriTemplate),
    ],
    prompts: (await client.listPrompts()).prompts.map((prompt) => prompt.name),
    results,
  };
  await client.close();
  return seen;
}

async function main() {
  const seen = [];
  for (const session of JSON.parse(require("fs").readFileSync(0))) seen.push(await run(session));
  console.log(JSON.stringify(seen));
}

main();
