"""Tests of the command line against recorded API responses, served over real HTTP."""
