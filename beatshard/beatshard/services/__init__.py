"""Background work of a node, each in a thread of its own, so that firing never waits for it."""
