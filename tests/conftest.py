"""Fixtures on real services. `tests.support.omissions` decides what happens if one is missing."""

from __future__ import annotations

import gc
import logging
import os
import resource
import shutil
import signal
import sys
import tempfile
import uuid
import warnings
from collections.abc import Callable, Generator, Iterator
from contextlib import contextmanager, nullcontext
from importlib import import_module
from pathlib import Path
from typing import Any

import hypothesis
import psycopg
import pytest
from xdist.scheduler import LoadFileScheduling

from tests.support import forks
from tests.support.databases import TEMPLATE, Databases, libpq
from tests.support.pgbouncer import PgBouncer
from tests.support.postgres import StockPostgres, simplify_login
from tests.support.rabbitmq import BrokerFactory, RabbitCluster, RabbitNode
from tests.support.reaper import MARKER
from tests.support.receiver import Receiver
from tests.support.services import POSTGRES, RABBITMQ, is_replaced
from tests.support.session import Leftover, Session
from tests.support.shards import own_identity
from tests.support.zookeeper import Ensemble, ZooKeeperServer
from tocsin.config.queues import DATABASE
from tocsin.embedded import EmbeddedBroker, EmbeddedPostgres, EmbeddedServerError
from tocsin.security.egress import LOOPBACK

# Tests give tocsin.Client a TestClient as its httpx connection. Starlette would prefer pydantic-ai's httpx2.
with warnings.catch_warnings(action="ignore"):
    sys.modules["httpx2"] = None  # type: ignore[assignment]
    import_module("starlette.testclient")
    del sys.modules["httpx2"]

# The duration of an example reflects the machine's load, not the code. Each run has the same examples.
hypothesis.settings.register_profile(
    "untimed", derandomize=True, deadline=None, suppress_health_check=[hypothesis.HealthCheck.too_slow]
)
hypothesis.settings.load_profile("untimed")

pytest_plugins = [
    f"tests.support.{name}"
    for name in (
        "api",
        "application",
        "builder",
        "oldest_python",
        "omissions",
        "platform",
        "sharded_api",
        "workers",
        "workflows",
        "families",
    )
]

SERVICE_FIXTURES = frozenset({
    "broker_url", "dev", "engine", "kubernetes", "new_broker", "postgres_server", "private_broker", "rabbitmq_node", "receiver",
    "redis_url", "started_cluster", "zookeeper_ensemble", "zookeeper_server",
})  # fmt: skip
# The paths of each group run in one process, so that its Docker engine, browser, cluster, project or aged database
# is prepared once, and the guards parse the source once.
GROUPS = (
    ("tests/tasks/containers",),
    ("tests/api/console",),
    ("tests/tasks/kubernetes",),
    ("tests/cli/dev",),
    (
        "tests/beatshard/delayed/test_cluster.py", "tests/beatshard/publishing/test_broker_loss.py",
        "tests/e2e/test_brokers.py", "tests/tasks/messages/test_consumer.py",
    ),
    ("tests/beatshard/celery_beat/django",),
    ("tests/e2e/aged",),
    ("tests/guards", "tests/docs/test_quoted_messages.py"),
)  # fmt: skip
# The cases of these tests take up to minutes each, so any process may run one.
DIVIDED = ("tests/e2e/combined/test_random_sequences.py", "tests/tasks/workflows/test_random_ledgers.py")
SLOWEST_FIRST = (
    *GROUPS, DIVIDED, "tests/docs", "tests/beatshard/delayed", "tests/ops", "tests/beatshard/celery_beat", "tests/e2e",
    "tests/tasks", "tests/cli", "tests/beatshard", "tests/api", "",
)  # fmt: skip
# Copying a database, and the first statements of each connection, cost in proportion to the daily partitions.
DAYS_AHEAD = 2
GC_OBJECTS = 20_000  # new objects that trigger a garbage collection; Python's default is 700
OPEN_FILES = 16_384  # a login session allows 1,024
MEMORY_DISK, MEMORY_DISK_BYTES = Path("/dev/shm"), 6 << 30
_HAS_NO_BROKER = os.environ.get("TEST_BROKER") == DATABASE
_SESSION = Session()
_LEFT: list[Leftover | str] = []


def _hide_own_installation(config: pytest.Config) -> None:
    """Keep the tests away from the servers in the developer's settings and saved logins."""
    for name in [name for name in os.environ if name.startswith(("TOCSIN_", "CELERY_")) and name != MARKER]:
        del os.environ[name]
    directory = tempfile.TemporaryDirectory(prefix="tocsin-config-")
    config.add_cleanup(directory.cleanup)
    os.environ["TOCSIN_CONFIG_HOME"] = directory.name


def pytest_configure(config: pytest.Config) -> None:
    """Mark the processes that this process starts; with xdist, only the workers start any, not the controller."""
    gc.set_threshold(GC_OBJECTS)
    _hide_own_installation(config)
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (max(soft, min(OPEN_FILES, hard)), hard))
    # The receivers of the tests are on loopback. Tests of the guard override this.
    os.environ["TOCSIN_HTTP_ALLOW"] = LOOPBACK
    os.environ["TOCSIN_DAYS_AHEAD"] = str(DAYS_AHEAD)
    # Several RabbitMQ nodes share the machine. By default each has threads for all cores, and binds them to the same ones.
    os.environ["ERL_ZFLAGS"] = "+S 1:1 +SDcpu 1:1 +SDio 2"
    os.environ["RABBITMQ_SCHEDULER_BIND_TYPE"] = "u"
    # A shell starts background jobs with SIGINT ignored, and every child would inherit that.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    if not config.getoption("numprocesses", None) and not config.option.collectonly:
        _SESSION.begin()


def pytest_itemcollected(item: pytest.Item) -> None:
    """Add the markers that follow from a test's fixtures and its other markers."""
    fixtures = getattr(item, "fixturenames", ())
    if SERVICE_FIXTURES.intersection(fixtures):
        item.add_marker(pytest.mark.integration)
    if (
        "engine" in fixtures and item.nodeid.startswith("tests/tasks/containers")
    ) or "kubernetes" in fixtures:
        item.add_marker(pytest.mark.root)
    cases = item.get_closest_marker("ci_cases")
    if cases and item.callspec.id not in cases.args:  # type: ignore[attr-defined]
        item.add_marker(pytest.mark.long)
    if "search_seed" in fixtures:
        item.add_marker(pytest.mark.search)
        item.add_marker(pytest.mark.long)
    if item.get_closest_marker("long") or item.get_closest_marker("image"):
        item.add_marker(pytest.mark.slow)


@pytest.hookimpl(wrapper=True)
def pytest_pycollect_makeitem() -> Generator[None, Any, Any]:
    """Refuse an ID in `ci_cases` that the test lacks: CI would silently lose that case."""
    collected = yield
    items = collected if isinstance(collected, list) else []
    if items and (cases := items[0].get_closest_marker("ci_cases")):
        ids = [item.callspec.id for item in items]
        if unknown := set(cases.args) - set(ids):
            pytest.fail(f"{items[0].originalname} has no case {min(unknown)!r}; its cases are {ids}", False)
    return collected


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Put the slow folders first."""
    # Otherwise one process would still be busy with a slow folder when the others have finished.
    items.sort(key=lambda item: [item.nodeid.startswith(folder) for folder in SLOWEST_FIRST].index(True))


class _Scheduler(LoadFileScheduling):  # type: ignore[misc]
    def _split_scope(self, nodeid: str) -> str:
        if nodeid.startswith(DIVIDED):
            return nodeid
        return next((paths[0] for paths in GROUPS if nodeid.startswith(paths)), nodeid.partition("::")[0])


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_make_scheduler(config: pytest.Config, log: Any) -> Any:
    """Distribute whole files, which share their platforms, the GROUPS and the DIVIDED cases."""
    return _Scheduler(config, log)


def pytest_collection_finish() -> None:
    """Exclude the modules and the collected tests from garbage collection, which would traverse them repeatedly."""
    gc.freeze()


@pytest.hookimpl(trylast=True)
def pytest_sessionfinish(session: pytest.Session) -> None:
    """Fail the session if a process outlives the last finalizer. An xdist worker reports to the controller."""
    forks.stop()
    _LEFT.extend(_SESSION.end())
    if _LEFT:
        session.exitstatus = pytest.ExitCode.TESTS_FAILED
    if (output := getattr(session.config, "workeroutput", None)) is not None:
        output["left"] = [str(leftover) for leftover in _LEFT]


@pytest.hookimpl(optionalhook=True)
def pytest_testnodedown(node: Any, error: object) -> None:
    """Collect an xdist worker's leftover processes in the controller."""
    output = getattr(node, "workeroutput", {})
    _LEFT.extend(output.get("left", ()))


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    """Report the leftover processes."""
    if _LEFT:
        terminalreporter.section("processes left by the tests (ended now)", red=True)
        for leftover in _LEFT:
            terminalreporter.line(str(leftover))


@pytest.fixture(autouse=True)
def _reset_config_logger() -> None:
    """Restore the warnings about settings, which `tocsin dev` switches off when a test calls it in this process."""
    logging.getLogger("tocsin.config").setLevel(logging.NOTSET)


@pytest.fixture(autouse=True)
def _hide_django(request: pytest.FixtureRequest) -> Iterator[None]:
    """Hide the Django project that an earlier test has set up in this process, because it changes how activities run."""
    with pytest.MonkeyPatch.context() as patch:
        if "django.apps" in sys.modules and "site_database" not in request.fixturenames:
            patch.setattr(sys.modules["django.apps"].apps, "ready", False)
        yield


@pytest.fixture
def search_seed() -> int:
    """Return the first seed of a random test: a new one in `make search`, and otherwise always the same."""
    return int(os.environ.get("SEARCH_SEED", "100"))


def _has_memory_disk() -> bool:
    return MEMORY_DISK.is_dir() and shutil.disk_usage(MEMORY_DISK).free > MEMORY_DISK_BYTES


@pytest.fixture(scope="session")
def postgres_server() -> Iterator[EmbeddedPostgres]:
    """Start the session's PostgreSQL in memory if there is room, or else without fsync: most tests copy a database."""
    in_memory = _has_memory_disk()
    try:
        with pytest.MonkeyPatch.context() as patch:
            if in_memory:
                patch.setattr(tempfile, "tempdir", str(MEMORY_DISK))
            kind = EmbeddedPostgres if is_replaced(POSTGRES) else StockPostgres
            server = kind(settings={"fsync": in_memory}).start()
    except EmbeddedServerError as error:
        pytest.fail(f"PostgreSQL did not start: {error}", pytrace=False)
    simplify_login(server)
    yield server
    server.stop()


@pytest.fixture(scope="session")
def databases(postgres_server: EmbeddedPostgres) -> Iterator[Databases]:
    """Provide a helper that creates and drops databases on the session's server."""
    with psycopg.connect(libpq(postgres_server.url_of("postgres")), autocommit=True) as connection:
        yield Databases(postgres_server, connection)


@pytest.fixture(scope="session")
def template_database(databases: Databases) -> str:
    """Return the name of a database with the newest schema, which tests copy and never connect to."""
    # Not needed by tests that use no migrated database.
    from tocsin.store.schema.migrate import upgrade

    databases.make_template(lambda url: upgrade(url, days_ahead=DAYS_AHEAD))
    return TEMPLATE


@pytest.fixture
def new_database(databases: Databases, request: pytest.FixtureRequest) -> Iterator[Callable[..., str]]:
    """Provide a database factory: `new_database()` is migrated, `new_database(migrated=False)` empty."""
    names: list[str] = []

    def create(*, migrated: bool = True) -> str:
        template = request.getfixturevalue("template_database") if migrated else "template1"
        names.append(databases.create(template=template))
        return databases.server.url_of(names[-1])

    yield create
    for name in names:
        databases.drop(name)


@pytest.fixture
def database_url(new_database: Callable[..., str]) -> str:
    """Return the SQLAlchemy URL of a fresh, migrated database; `tests.support.databases.libpq` converts it for libpq."""
    return new_database()


@pytest.fixture(scope="session")
def aged_template(databases: Databases, template_database: str) -> str:
    """Return the name of a template with the days of `tests.support.aged`."""
    from tests.support import aged

    name = databases.create(template=template_database)
    aged.add_days(databases.server.url_of(name))
    return name


@pytest.fixture
def aged_database_url(databases: Databases, aged_template: str) -> Iterator[str]:
    """Provide a database with 400 empty past days; see `tests.support.aged`."""
    name = databases.create(template=aged_template)
    yield databases.server.url_of(name)
    databases.drop(name)


@pytest.fixture
def shard_urls(new_database: Callable[..., str]) -> list[str]:
    """Create two migrated databases, for partitions 0-511 and 512-1023."""
    return [own_identity(new_database()) for _ in range(2)]


@pytest.fixture
def sharded(shard_urls: list[str]) -> str:
    """Return the TOCSIN_DATABASE_URL for both shards."""
    return f"0-511={shard_urls[0]},512-1023={shard_urls[1]}"


@pytest.fixture(scope="session")
def pgbouncer(
    postgres_server: EmbeddedPostgres, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[PgBouncer]:
    """Start PgBouncer in transaction mode in front of the session's PostgreSQL."""
    with PgBouncer(tmp_path_factory.mktemp("pgbouncer"), postgres_server.url) as pooler:
        yield pooler


@pytest.fixture(scope="session")
def rabbitmq_node() -> Iterator[RabbitNode]:
    """Start the session's RabbitMQ node. A test that kills or restarts a node uses its own."""
    parent = MEMORY_DISK if _has_memory_disk() else None
    with (
        tempfile.TemporaryDirectory(prefix="tocsin-rabbitmq-", dir=parent) as directory,
        RabbitNode(Path(directory)) as node,
    ):
        yield node


@pytest.fixture(scope="session")
def rabbitmq(rabbitmq_node: RabbitNode) -> str:
    """Return the URL of the session's RabbitMQ; all tests share its queues, so use unique names."""
    return rabbitmq_node.url


@pytest.fixture
def rabbitmq_vhost(rabbitmq_node: RabbitNode) -> Iterator[str]:
    """Provide the URL of a private virtual host on the session's RabbitMQ."""
    with rabbitmq_node.vhost() as url:
        yield url


@contextmanager
def _embedded_broker() -> Iterator[str]:
    with EmbeddedBroker() as broker:
        yield broker.url


@pytest.fixture(scope="session")
def new_broker(request: pytest.FixtureRequest) -> BrokerFactory:
    """Provide a factory of empty brokers: virtual hosts, or the broker of `tocsin dev` if RabbitMQ is missing."""
    if _HAS_NO_BROKER:
        return lambda: nullcontext(DATABASE)
    if is_replaced(RABBITMQ):
        return _embedded_broker
    node: RabbitNode = request.getfixturevalue("rabbitmq_node")
    return node.vhost


@pytest.fixture
def private_broker(request: pytest.FixtureRequest) -> Iterator[str]:
    """Provide `rabbitmq_vhost`, or an empty broker of `tocsin dev` if RabbitMQ is missing."""
    if _HAS_NO_BROKER:
        yield DATABASE
    elif is_replaced(RABBITMQ):
        with _embedded_broker() as url:
            yield url
    else:
        yield request.getfixturevalue("rabbitmq_vhost")


@pytest.fixture(scope="session")
def zookeeper_server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ZooKeeperServer]:
    """Start the session's ZooKeeper. A test that stops or kills a server uses its own."""
    with ZooKeeperServer(tmp_path_factory.mktemp("zookeeper")) as server:
        yield server


@pytest.fixture
def zookeeper(zookeeper_server: ZooKeeperServer) -> str:
    """Return a TOCSIN_COORDINATOR value with a private chroot on the session's ZooKeeper."""
    return f"zookeeper://{zookeeper_server.address}/test-{uuid.uuid4().hex[:12]}"


@pytest.fixture
def zookeeper_ensemble(tmp_path: Path) -> Iterator[Ensemble]:
    """Start three private ZooKeeper servers, which the test may kill."""
    with Ensemble(tmp_path / "ensemble") as ensemble:
        yield ensemble


@pytest.fixture(scope="session")
def started_cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RabbitCluster]:
    """Start three RabbitMQ nodes for the session; tests use `rabbitmq_cluster` instead."""
    with RabbitCluster(tmp_path_factory.mktemp("rabbitmq-cluster")) as cluster:
        yield cluster


@pytest.fixture
def rabbitmq_cluster(started_cluster: RabbitCluster) -> Iterator[RabbitCluster]:
    """Provide three running RabbitMQ nodes, which the test may kill or pause."""
    yield started_cluster
    started_cluster.heal()


@pytest.fixture(scope="session")
def redis_url() -> Iterator[str]:
    """Provide the URL of the session's Redis-compatible broker."""
    try:
        broker = EmbeddedBroker().start()
    except EmbeddedServerError as error:
        pytest.fail(f"the broker did not start: {error}", pytrace=False)
    yield broker.url
    broker.stop()


@pytest.fixture
def receiver(tmp_path: Path) -> Iterator[Receiver]:
    """Start an HTTP receiver in its own process, with an empty log."""
    with Receiver(tmp_path / "receiver.jsonl") as running:
        yield running
