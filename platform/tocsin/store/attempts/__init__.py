"""Attempts of runs: claims and leases, results, callbacks, and the reaping of lost ones."""
