"""Timeout for events that a test expects."""

from __future__ import annotations

# Seconds. The timeout ends a hanging test and does not check speed: a machine with tenfold overload takes ten
# times as long. To check that an event does NOT occur, a test drives a clock or a signal instead.
PATIENCE = 240.0
