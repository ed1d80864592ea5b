"""Run and worker fixtures reused from tests/tasks."""

from tasks.conftest import start_worker, table

__all__ = ["start_worker", "table"]
