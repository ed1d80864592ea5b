"""Core of tocsin: time, schedules, the model and the store. It needs no Celery and no HTTP server.

`from tocsin import activity, workflow` provides the decorators for workflows: docs/guides/workflows.md. `Client`,
`AsyncClient` and `job` are the Python API: docs/guides/python.md.

Applications import `client`, `workflows` and `testing`, which build on `model` and `schedules`; together they are the
package tocsin-client. The other folders are parts of the server.
"""

import os
import sys
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from tocsin.client import AsyncClient as AsyncClient
    from tocsin.client import Client as Client
    from tocsin.client import job as job
    from tocsin.errors import WorkerError as WorkerError
    from tocsin.workflows.canvas import durable as durable
    from tocsin.workflows.children import ChildHandle as ChildHandle
    from tocsin.workflows.decorators import activity as activity
    from tocsin.workflows.decorators import workflow as workflow
    from tocsin.workflows.errors import ActivityError as ActivityError
    from tocsin.workflows.errors import PermanentError as PermanentError
    from tocsin_tasks.worker import Worker as Worker

__version__ = "0.7.0"

if not os.path.exists(os.path.join(os.path.dirname(__file__), "store", "__init__.py")):
    from tocsin.client_package import MissingModuleFinder

    sys.meta_path.append(MissingModuleFinder)


def __getattr__(name: str) -> Any:
    """Load the public names on first use, because most processes do not need their dependencies."""
    if name in ("Client", "AsyncClient", "job"):
        from tocsin import client

        return getattr(client, name)
    if name in ("activity", "workflow"):
        from tocsin.workflows import decorators

        return getattr(decorators, name)
    if name in ("ActivityError", "PermanentError"):
        from tocsin.workflows import errors

        return getattr(errors, name)
    if name == "ChildHandle":
        from tocsin.workflows.children import ChildHandle

        return ChildHandle
    if name == "durable":
        from tocsin.workflows.canvas import durable

        return durable
    if name == "Worker":
        from tocsin_tasks.worker import Worker

        return Worker
    if name == "WorkerError":
        from tocsin.errors import WorkerError

        return WorkerError
    raise AttributeError(f"module 'tocsin' has no attribute {name!r}")
