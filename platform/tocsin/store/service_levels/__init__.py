"""Service levels: checks by the nodes, and what the API reports about them."""
