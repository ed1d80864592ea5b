"""Kubernetes tasks: one Job for each attempt."""
