"""Servers and tools that the tests use, and where they are: on the system, or unpacked by `make services`.

`ops/services/install.py` imports this module before there is a virtual environment, so it uses only the standard library.
"""

from __future__ import annotations

import os
import re
import subprocess
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import cache
from glob import escape, glob
from pathlib import Path

from tests.support.paths import ROOT

# Each service has a directory here, with the files of its packages in `root` and launchers of its programs in `bin`.
UNPACKED = ROOT / "build/services"
SYSTEM_DIRECTORIES = ("/usr/bin", "/usr/sbin")
LOCALE = "en_US.UTF-8"
OMIT_NOTHING = "TEST_OMIT_NOTHING"  # environment variable that makes a missing service a failure
_OLDEST_POSTGRES = 14


class MissingServiceError(Exception):
    """A service is neither installed nor unpacked."""

    def __init__(self, name: str) -> None:
        super().__init__(f"{name} is missing. Run `make services`, or see docs/internals/testing.md#services")
        self.name = name


class NeedsRootError(Exception):
    """A test that needs root was started by another user."""

    name = "root"


class NeedsLinuxError(Exception):
    """A test that needs Linux was started on another system."""

    name = "Linux"


@dataclass(frozen=True)
class Service:
    """Programs and files of a server or tool, and the Debian packages that contain them."""

    name: str
    packages: str
    programs: tuple[str, ...] = ()  # `|` separates alternative names
    files: tuple[str, ...] = ()  # patterns of absolute paths
    directories: tuple[str, ...] = ()  # patterns of directories that are searched before PATH
    variable: str = ""  # environment variable with the directory of another version
    accepts: Callable[[Path], bool] = Path.is_file
    needs_root: bool = False

    @property
    def home(self) -> Path:
        """Return the directory that the service is unpacked into."""
        return UNPACKED / self.name

    def is_available(self) -> bool:
        """Return whether all programs and files exist."""
        return all(map(self._find_program, self.programs)) and all(map(self._find_file, self.files))

    def program(self, name: str = "") -> Path:
        """Return the path of a program, by default the first one. Raises MissingServiceError."""
        return self._require(self._find_program(name or self.programs[0]))

    def file(self, pattern: str = "") -> Path:
        """Return the path of a file, by default the first one. Raises MissingServiceError."""
        return self._require(self._find_file(pattern or self.files[0]))

    def _require(self, path: Path | None) -> Path:
        if path is None or not self.is_available():
            raise MissingServiceError(self.name)
        return path

    def _find_file(self, pattern: str) -> Path | None:
        return next(expand(escape(str(self.home / "root")) + pattern, pattern), None)

    def _find_program(self, names: str) -> Path | None:
        if chosen := os.environ.get(self.variable):
            preferred = [Path(chosen)]
        else:
            preferred = [self.home / "bin", *expand(*self.directories)]
        directories = (*map(str, preferred), *os.get_exec_path(), *SYSTEM_DIRECTORIES)
        paths = (Path(directory, name) for directory in directories for name in names.split("|"))
        return next((path for path in paths if os.access(path, os.X_OK) and self.accepts(path)), None)


def expand(*patterns: str) -> Iterator[Path]:
    """Yield the paths that match each pattern, the highest version first."""
    for pattern in patterns:
        yield from map(Path, sorted(glob(os.path.expanduser(pattern)), reverse=True))


def search_path(*services: Service) -> str:
    """Return a PATH for a script that calls the programs of these services. Raises MissingServiceError."""
    directories = [str(service.program().parent) for service in services]
    path = os.get_exec_path()
    return os.pathsep.join([*(directory for directory in directories if directory not in path), *path])


@cache
def _is_supported_postgres(program: Path) -> bool:
    output = subprocess.run([program, "--version"], capture_output=True, text=True, check=False).stdout
    version = re.search(r"\d+", output)
    return version is not None and int(version[0]) >= _OLDEST_POSTGRES


def _head(program: Path) -> bytes:
    with program.open("rb") as file:
        return file.read(4096)


def _is_static(program: Path) -> bool:
    """Return whether the program names no dynamic loader, so that it runs in an empty container."""
    return b"/ld-" not in _head(program)


def _is_unconfined(program: Path) -> bool:
    """Return False for a snap and for Ubuntu's script that starts one: a snap cannot read the tests' temporary files."""
    return program.resolve().name != "snap" and b"/snap/bin/" not in _head(program)


class _Locale(Service):
    def is_available(self) -> bool:
        return self.home.exists() or not {"en_US.utf8", LOCALE}.isdisjoint(
            subprocess.getoutput("locale -a").split()
        )


POSTGRES = Service(
    "postgresql",
    "postgresql",
    ("postgres", "initdb", "pg_dump"),
    directories=("/usr/lib/postgresql/*/bin", "/usr/pgsql-*/bin"),
    variable="TEST_POSTGRES",
    accepts=_is_supported_postgres,
)
ENGLISH_LOCALE = _Locale("locale", "locales")
# Debian's scripts in /usr/sbin switch to the system's user and configuration, so the directory comes first.
RABBITMQ = Service(
    "rabbitmq",
    "rabbitmq-server",
    ("rabbitmq-server", "rabbitmqctl", "epmd", "erl_call"),
    directories=("/usr/lib/rabbitmq/bin", "/usr/lib*/erlang/bin"),
    variable="TEST_RABBITMQ",
)
JAVA = Service("java", "default-jre-headless", ("java",), directories=("/usr/lib/jvm/default-java/bin",))
ZOOKEEPER = Service(
    "zookeeper",
    "libzookeeper-java",
    files=("/usr/share/java/zookeeper.jar", "/usr/share/java/slf4j-simple.jar"),
)
REDIS = Service("redis", "redis-server", ("redis-server", "redis-cli"))
PGBOUNCER = Service("pgbouncer", "pgbouncer", ("pgbouncer",))
CURL = Service("curl", "curl", ("curl",))
NGINX = Service("nginx", "nginx", ("nginx",))
TINYPROXY = Service("tinyproxy", "tinyproxy-bin", ("tinyproxy",))
PROMETHEUS = Service("prometheus", "prometheus", ("prometheus", "promtool"))
FAKETIME = Service("faketime", "libfaketime", files=("/usr/lib/*/faketime/libfaketimeMT.so.1",))
SYSTEMD = Service("systemd", "systemd", ("systemd-analyze",), files=("/usr/lib/systemd/system",))
CHROMIUM = Service(
    "chromium",
    "chromium-headless-shell libatomic1",  # the library is for Playwright's Node.js
    ("chromium-headless-shell|chrome-headless-shell|headless_shell|chromium|chromium-browser|google-chrome",),
    directories=("/usr/lib/chromium", "~/.cache/ms-playwright/chromium_headless_shell-*/*"),
    accepts=_is_unconfined,
)
# The pattern matches nothing before Debian 13, where docker.io contains the client.
DOCKER = Service("docker", "docker.io ?exact-name(docker-cli)", ("dockerd", "docker"), needs_root=True)
BUSYBOX = Service("busybox", "busybox-static", ("busybox",), accepts=_is_static, needs_root=True)
REGISTRY = Service("registry", "docker-registry", ("docker-registry",), needs_root=True)
CRON = Service("cron", "cron", ("cron",), needs_root=True)
MMDEBSTRAP = Service("mmdebstrap", "mmdebstrap", ("mmdebstrap",), needs_root=True)
TEST_SERVICES = (
    POSTGRES, ENGLISH_LOCALE, RABBITMQ, JAVA, ZOOKEEPER, REDIS, PGBOUNCER, NGINX, TINYPROXY, PROMETHEUS, FAKETIME, SYSTEMD,
    CURL, CHROMIUM, DOCKER, BUSYBOX, REGISTRY, CRON, MMDEBSTRAP,
)  # fmt: skip

# These are unpacked on request: for the Kubernetes cluster of the long tests, and for a Python without `ensurepip`.
CONTAINERD = Service("containerd", "containerd", ("containerd", "ctr"))
CNI = Service("cni", "containernetworking-plugins", files=("/usr/lib/cni",))
PIP = Service("pip", "python3-pip-whl", files=("/usr/share/python-wheels/pip-*.whl",))
SERVICES = {service.name: service for service in (*TEST_SERVICES, CONTAINERD, CNI, PIP)}


def is_replaced(service: Service) -> bool:
    """Return whether a server of `tocsin dev` takes the place of PostgreSQL or RabbitMQ."""
    is_usable = service.is_available() and (service is not POSTGRES or ENGLISH_LOCALE.is_available())
    return not is_usable and not os.environ.get(OMIT_NOTHING)
