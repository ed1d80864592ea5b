"""Print the table of task kinds as the scaler of the Helm chart reads it."""

from __future__ import annotations

import json

from tocsin.config.settings import Settings
from tocsin.model.tasks.task_kinds import TASK_KINDS


def render() -> str:
    """Return the kinds that add no pods, and the setting of each other kind that has slots of its own."""
    slots = {
        name: {
            "variable": f"TOCSIN_{kind.slots.upper()}",
            "default": Settings.model_fields[kind.slots].default,
        }
        for name, kind in TASK_KINDS.items()
        if kind.enabled_by and kind.scales_pods
    }
    unscaled = [name for name, kind in TASK_KINDS.items() if not kind.scales_pods]
    return json.dumps({"unscaled": unscaled, "slots": slots}, indent=2)


if __name__ == "__main__":
    print(render())
