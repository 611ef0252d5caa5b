//! Classes, routes, limits and breakers on three nodes in front of real servers.
