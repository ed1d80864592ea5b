"""Images of tasks: looked up on the engine, and pulled according to the task's `pull`.

A missing image and a failed pull are different errors. If the registry does not have the image or denies access
(`MissingImageError`), the attempt is not repeated; after other failures (`PullError`) it is. Runs that need the same
image wait for one pull, and at most PULLS run concurrently, so that pulls never use all threads of the engine.
Credentials are those of the task, otherwise those of the worker's own Docker configuration, which is read for each
pull, since registry logins expire after hours.

Weaknesses: an image on the engine is available to every job that names it without `pull: always`, whichever job's
credentials pulled it. Registries word their errors differently; an unknown message counts as a failed pull.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from docker import APIClient
from docker.errors import APIError, ImageNotFound
from pydantic_core import PydanticCustomError

from tocsin.errors import TocsinError
from tocsin.model.secret_reference import fill_secrets
from tocsin.model.tasks.docker_task import DockerTask, container_path
from tocsin.model.tasks.image import Image, parse_image
from tocsin_tasks.containers.engine import Engine, RefusedError

PULLS = 2
MESSAGE_CHARS = 300  # characters of the engine's message that are reported
_MISSING = ("manifest unknown", "not found", "does not exist", "repository name not known", "name unknown")
_DENIED = ("denied", "unauthorized", "authentication required", "no basic auth", "403 forbidden")
# Responses of a proxy whose registry restarts, and of a login that is being renewed.
_TEMPORARY = (
    "page not found",
    "expired",
)
_HUB = "https://index.docker.io/v1/"


class MissingImageError(TocsinError):
    """Error: the image does not exist, or the credentials do not allow the pull."""

    code = "image_missing"


class PullError(TocsinError):
    """Error: the pull failed and can be repeated."""

    code = "image_pull"


@dataclass(frozen=True, slots=True, kw_only=True)
class LocalImage:
    """Image on the engine; `volumes` are the paths that it declares as volumes."""

    id: str
    volumes: dict[str, Any]


class Images:
    """Access to images, used on the executor's loop."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self._pulls = asyncio.Semaphore(PULLS)
        self._locks: dict[str, tuple[asyncio.Lock, list[object]]] = {}

    async def get(self, task: DockerTask, secrets: Mapping[str, str]) -> LocalImage:
        """Return the image after pulling it if necessary.

        Raises MissingImageError, PullError, RefusedError, EngineDownError.
        """
        image = parse_image(task.image)
        if image is None:
            raise MissingImageError(f"{task.image} is not a valid image name")
        if task.pull != "always" and (local := await self._look(image)):
            return local
        if task.pull == "never":
            raise MissingImageError(f"the image {task.image} is not on the engine, and `pull` is `never`")
        lock, waiting = self._locks.setdefault(image.reference, (asyncio.Lock(), []))
        waiting.append(task)
        try:
            async with lock:
                if task.pull == "missing" and (local := await self._look(image)):
                    return local
                async with self._pulls:
                    login = _login(task, image, secrets)
                    await self._engine.call(lambda client: _pull(client, image, login))
        finally:
            waiting.remove(task)
            if not waiting:
                self._locks.pop(image.reference, None)
        if local := await self._look(image):
            return local
        raise PullError(f"the image {task.image} was pulled, but is not on the engine")

    async def _look(self, image: Image) -> LocalImage | None:
        return await self._engine.call(lambda client: _inspect(client, image))


def _inspect(client: APIClient, image: Image) -> LocalImage | None:
    try:
        image_info = client.inspect_image(image.reference)
    except ImageNotFound:
        return None
    declared_volumes = ((image_info.get("Config") or {}).get("Volumes")) or {}
    try:
        volumes: dict[str, Any] = {container_path(path): {} for path in declared_volumes}
    except PydanticCustomError:
        raise RefusedError(400, "the image declares a volume at a path that cannot be replaced") from None
    return LocalImage(id=image_info["Id"], volumes=volumes)


def _login(task: DockerTask, image: Image, secrets: Mapping[str, str]) -> dict[str, str] | None:
    """Return the task's credentials in the engine's format; None for those of the worker."""
    credentials = task.registry_auth
    if credentials is None:
        return None
    return {
        "username": fill_secrets(credentials.username, secrets),
        "password": fill_secrets(credentials.password, secrets),
        "serveraddress": _HUB if image.registry == "docker.io" else image.registry,
    }


def _pull(client: APIClient, image: Image, login: dict[str, str] | None) -> None:
    reason = ""
    if login is None:
        client.reload_config()
    try:
        for line in client.pull(
            image.repository, tag=image.version, stream=True, decode=True, auth_config=login
        ):
            reason = str((line.get("errorDetail") or {}).get("message") or line.get("error") or reason)
    except APIError as error:
        reason = str(error.explanation or error)
    if not reason:
        return
    message = f"the image {image.reference} cannot be pulled: {reason.strip()[:MESSAGE_CHARS]}"
    lowered = reason.lower()
    if any(text in lowered for text in (*_MISSING, *_DENIED)) and not any(
        text in lowered for text in _TEMPORARY
    ):
        raise MissingImageError(message)
    raise PullError(message)
