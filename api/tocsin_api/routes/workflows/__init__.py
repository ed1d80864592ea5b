"""Routes of workflows and of the releases of their code."""
