"""Tests of applications that start workflows, without services: docs/guides/testing-workflows.md."""

from tocsin.testing.environment import Environment

__all__ = ["Environment"]
