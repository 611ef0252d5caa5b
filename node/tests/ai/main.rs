//! The MCP server of three nodes, in front of real databases, called by the official SDKs.
