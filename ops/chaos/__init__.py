"""Chaos harness: a cluster of processes, a workload, faults, and a judge that trusts only the witness.

The witness is the HTTP receiver that the jobs call. It logs every request independently of tocsin.
"""
