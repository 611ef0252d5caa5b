//! The AI layer. It runs in a child process, so that nothing here can touch a client's query.
