"""Random sequences in which runs have to wait, and their judge."""
