"""Query plans of all statements, on a large database."""
