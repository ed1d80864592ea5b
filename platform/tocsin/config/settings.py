"""Settings of all tocsin processes, read from `TOCSIN_*` environment variables and validated at start.

Durations are in seconds unless the name says otherwise. `docs/reference/settings.md` is generated from this module.

The settings of each subject are a section, a class from which `Settings` inherits.
"""

from __future__ import annotations

import difflib
import json
import logging
import os
import re
from collections.abc import Callable
from functools import cache, cached_property
from importlib.util import find_spec
from pathlib import Path
from typing import Any, Literal
from urllib.parse import parse_qsl, urlsplit

from pydantic import Field, SecretStr, ValidationError, ValidationInfo, field_validator, model_validator
from pydantic_settings import (
    BaseSettings,
    EnvSettingsSource,
    PydanticBaseSettingsSource,
    SettingsConfigDict,
    SettingsError,
)

from tocsin import json_body
from tocsin.config.coordinator_address import ZooKeeperAddress, check_zone, parse_auth, parse_coordinator
from tocsin.config.mail_settings import MailSettings
from tocsin.config.queues import DATABASE, MAX_SPREAD, broker_kind, is_amqp, parse_pools
from tocsin.config.shard_map import ShardMap, parse_shards
from tocsin.config.variables import read_variable_file
from tocsin.errors import InvalidError, Problem
from tocsin.model.access import Role
from tocsin.model.job import DEFAULT_POOL
from tocsin.model.release import RELEASE_PATTERN
from tocsin.model.served_teams import ServedTeams
from tocsin.model.validation_messages import FIXES, detail
from tocsin.security.egress import Egress, parse_egress
from tocsin.security.envelope import Keyring, parse_secret_keys
from tocsin.security.operator_policy import OperatorPolicy, load_policy
from tocsin.security.signature import parse_keys

# Variables TOCSIN_… of the command line and the clients. Like the settings, they have a `_FILE` form.
CLIENT_VARIABLES = ("TOKEN", "CONFIG_HOME", "PROFILE", "TEAM", "DEBUG")
# Other variables TOCSIN_… that are not settings: for logs, containers of jobs, tests and this repository.
OTHER_VARIABLES = (
    "LOG", "LOG_LEVEL", "DEV_TARGET", "CRASH_AT", "RUN_ID", "JOB", "ATTEMPT", "NOMINAL_TIME", "NOMINAL_DATE",
    "IMAGE", "BENCH_OUT", "BENCH_NAME", "TEST_SESSION", "TEST_DEV",
)  # fmt: skip
# Variables that Kubernetes sets in every pod next to a service whose name begins with `tocsin`.
_SERVICE_VARIABLE = re.compile(r"TOCSIN_(\w+_)?(SERVICE_(HOST|PORT\w*)=|PORT_[0-9]+_|PORT=\w+://).*")
_ALL_TEAMS = ":all-teams"
SLOTS_PER_TARGET = 500
ACTIVITY_SLOTS = 1000
log = logging.getLogger(__name__)


class WorkflowSettings(BaseSettings):
    """Modules and slots of a worker that executes workflows."""

    workflows: str = Field(
        "",
        description="Modules with workflows and activities that this worker executes, separated by commas. Empty: "
        "none.",
    )
    workflow_codec: str = Field(
        "",
        description="`module:object` that encrypts arguments and results: docs/guides/workflow-rules.md.",
    )
    outbox_url: str = Field(
        "",
        repr=False,
        description="PostgreSQL URL of an application's database, from whose outbox this worker starts workflows "
        "with TOCSIN_API_URL and TOCSIN_TOKEN: docs/guides/transactions.md.",
    )
    workflow_slots: int = Field(
        140,  # of which one workflow or activity of the default tier gets about 100
        ge=1,
        le=10_000,
        description="Concurrent activities, and concurrent workflow tasks, of one worker process. "
        f"Unless you set this variable, async activities have {ACTIVITY_SLOTS:,} slots.",
    )

    @property
    def workflow_modules(self) -> list[str]:
        """Return the modules to import."""
        return [name.strip() for name in self.workflows.split(",") if name.strip()]


class TraceSettings(BaseSettings):
    """Settings of traces."""

    traces: str = Field(
        "",
        description="Address of an OpenTelemetry collector for OTLP over HTTP, such as `http://collector:4318`; "
        "`/v1/traces` is added if it is missing. Empty: no traces. Needs tocsin's extra `otel`; "
        "docs/operation/monitoring.md.",
    )
    traces_ratio: float = Field(
        0.01,
        ge=0,
        le=1,
        description="Share of runs and API requests that are traced; the same for nodes and workers. Failed and slow "
        "runs are always traced.",
    )
    traces_slow: float = Field(
        10.0, ge=0, description="Time after which an attempt counts as slow and is always traced."
    )

    @field_validator("traces")
    @classmethod
    def _check_collector(cls, value: str) -> str:
        if not value:
            return value
        url = urlsplit(value)
        if url.scheme not in ("http", "https") or not url.hostname:
            raise ValueError("must be the collector's address, such as http://collector:4318")
        if not _installed():
            raise ValueError(
                "traces need OpenTelemetry: install tocsin with its extra `otel`, or leave it empty"
            )
        return value if url.path.rstrip("/").endswith("/traces") else f"{value.rstrip('/')}/v1/traces"


def _installed() -> bool:
    """Return whether the extra is installed; other packages install parts of OpenTelemetry as well."""
    try:
        return find_spec("opentelemetry.exporter.otlp.proto.http") is not None
    except ModuleNotFoundError:
        return False


class TelemetrySettings(BaseSettings):
    """Address of the metrics endpoint of nodes and workers."""

    metrics: str = Field(
        "",
        description="`host:port` at which a node or worker serves `/metrics`, `/livez` and `/readyz`; "
        "`:port` listens on all addresses. With several worker processes the second one uses the next port. "
        "Empty: not served. The API serves them on its own port.",
    )

    @field_validator("metrics")
    @classmethod
    def _check_address(cls, value: str) -> str:
        parse_address(value)
        return value


def parse_address(text: str) -> tuple[str, int] | None:
    """Return host and port; None for an empty text. Raises ValueError."""
    if not text:
        return None
    host, colon, port = text.rpartition(":")
    if not colon or not port.isdecimal() or int(port) > 65_535 or "/" in host:
        raise ValueError("must be an address to listen on, such as 127.0.0.1:9464 or :9464")
    return host.strip("[]"), int(port)


class SecretSettings(BaseSettings):
    """Settings of the encryption of secrets."""

    secret_key: SecretStr = Field(
        SecretStr(""),
        description="The operator's key for secrets, at least 32 characters, the same for API and workers. Several "
        "keys are separated by `,`: the first encrypts, all decrypt. Empty: secrets are not available.",
    )
    secret_key_file: str = Field(
        "", description="File with these keys, one per line, instead of `TOCSIN_SECRET_KEY`."
    )

    @model_validator(mode="after")
    def _one_source(self) -> SecretSettings:
        if self.secret_key.get_secret_value() and self.secret_key_file:
            raise ValueError("TOCSIN_SECRET_KEY and TOCSIN_SECRET_KEY_FILE are both set; keep one of them")
        _ = self.secret_keys
        return self

    @cached_property
    def secret_keys(self) -> Keyring:
        """Return the operator's keys. Raises ValueError, without the keys in it."""
        text = self.secret_key.get_secret_value()
        if self.secret_key_file:
            try:
                text = ",".join(Path(self.secret_key_file).read_text(encoding="utf-8").split())
            except (OSError, UnicodeDecodeError) as error:
                reason = getattr(error, "strerror", None) or "it is not a text file"
                raise ValueError(f"TOCSIN_SECRET_KEY_FILE cannot be read: {reason}") from None
        try:
            return Keyring(parse_secret_keys(text))
        except ValueError as error:
            name = "TOCSIN_SECRET_KEY_FILE" if self.secret_key_file else "TOCSIN_SECRET_KEY"
            raise ValueError(f"{name}: {error}") from None


class ProcessSettings(BaseSettings):
    """Settings of the tasks that are child processes of a worker."""

    commands: bool = Field(
        False,
        description="This worker executes commands, and no other tasks; the same as `tocsin worker --commands`.",
    )
    command_slots: int = Field(32, ge=1, le=1000, description="Concurrent commands of one worker process.")
    functions: str = Field(
        "", description="Modules with `@job` functions that this worker executes, separated by `,`."
    )
    function_slots: int = Field(6, ge=1, le=1000, description="Concurrent functions of one worker process.")

    @property
    def function_modules(self) -> list[str]:
        """Return the modules to import."""
        return [name.strip() for name in self.functions.split(",") if name.strip()]


class KubernetesSettings(BaseSettings):
    """Settings of Kubernetes Jobs."""

    kubernetes_url: str = Field(
        "",
        description="API server in which this worker creates Jobs: `in-cluster`, or a URL such as "
        "`http://127.0.0.1:8001` of `kubectl proxy`.",
    )
    kubernetes_token_file: str = Field(
        "", description="File with the bearer token for a URL; read for each request."
    )
    kubernetes_ca_file: str = Field("", description="File with the certificates that are trusted for a URL.")
    kubernetes_own_namespace: str = Field(
        "",
        description="Namespace of tocsin itself, in which Jobs are refused. With `in-cluster`, a worker knows it.",
    )
    kubernetes_slots: int = Field(200, ge=1, le=2000, description="Concurrent Jobs of one worker process.")


class ContainerSettings(BaseSettings):
    """Settings of container jobs."""

    policy_file: str = Field(
        "",
        description="File with the operator's policy (YAML), the same for API, nodes and workers: "
        "permissions and quotas of teams. Empty: the strict built-in policy; see docs/guides/docker-jobs.md.",
    )
    docker_url: str = Field(
        "",
        description="Docker engine of this worker, such as `unix:///var/run/docker.sock`. Empty: the worker runs no "
        "containers.",
    )
    docker_slots: int = Field(
        200,
        ge=1,
        le=5000,
        description="Concurrent containers of one worker process, in addition to `TOCSIN_WORKER_SLOTS`.",
    )
    docker_look: float = Field(
        5.0,
        gt=0,
        le=60,
        description="Time between two checks of all containers, in addition to the engine's events.",
    )
    docker_clean: float = Field(
        30.0, gt=0, le=3600, description="Time between two searches for containers whose run has ended."
    )

    @cached_property
    def policy(self) -> OperatorPolicy:
        """Return the operator's policy. Raises InvalidError."""
        return load_policy(self.policy_file)


class ConsoleSettings(BaseSettings):
    """Whether the API serves the console, and which pages may embed it."""

    console: Literal["on", "off"] = Field(
        "on", description="`off`: the API does not serve the web console at `/ui/`."
    )
    console_frames: str = Field(
        "",
        description="Origins whose pages may show the console in a frame, separated by spaces: "
        "`https://portal.example.com`. Empty: none.",
    )

    @field_validator("console_frames")
    @classmethod
    def _check_header_text(cls, value: str) -> str:
        if any(character in ";,\r\n" for character in value):
            raise ValueError("TOCSIN_CONSOLE_FRAMES: separate origins by spaces")
        return value


class AccessSettings(BaseSettings):
    """Authentication of callers, and the OpenID provider that is accepted as well."""

    auth: Literal["", "off", "token"] = Field(
        "",
        description="`token`: callers need a token (`tocsin token create`). `off`: every caller may do everything. "
        "Empty: as `off`, but the API listens only on loopback addresses.",
    )
    operators: str = Field(
        "default", description="Team whose admins manage what all teams share: workers, queues, maintenance."
    )
    audit_days: int = Field(365, ge=1, le=3650, description="Days for which the audit log is kept.")
    oidc_issuer: str = Field(
        "", description="URL of an OpenID provider whose bearer tokens are accepted, too."
    )
    oidc_audience: str = Field("tocsin", description="Audience that the provider's tokens must have.")
    oidc_client_id: str = Field(
        "",
        description="Client of the provider for logins to the console. Requires TOCSIN_OIDC_CLIENT_SECRET.",
    )
    oidc_client_secret: SecretStr = Field(SecretStr(""), description="Secret of this client.")
    oidc_scopes: str = Field("openid email profile", description="Scopes that a login requests.")
    oidc_login_parameters: str = Field(
        "",
        description="Further parameters of the provider's login page: `access_type=offline&prompt=consent`.",
    )
    oidc_groups_claim: str = Field(
        "groups",
        description="Claim that lists the user's groups; a nested one is written as `realm_access.roles`.",
    )
    oidc_roles: str = Field(
        "{}",
        description='JSON with the team and role of each group: `{"billing-devs": "billing:editor"}`. The '
        "first group that matches counts. `default:viewer:all-teams` lets a group of the operators' team read all "
        "teams.",
    )

    @property
    def oidc_audiences(self) -> list[str]:
        """Accepted audiences; the tokens of logins are issued for the client."""
        return [audience for audience in (self.oidc_audience, self.oidc_client_id) if audience]

    @property
    def group_roles(self) -> dict[str, tuple[str, Role]]:
        """Return team and role by group. Raises ValueError."""
        roles = {}
        for group, text in json.loads(self.oidc_roles).items():
            team, _, role = str(text).removesuffix(_ALL_TEAMS).rpartition(":")
            if not team:
                raise ValueError(
                    f"TOCSIN_OIDC_ROLES: {text!r} is not a team with a role; write for example team:editor"
                )
            roles[str(group)] = (team, Role(role))
        return roles

    @cached_property
    def groups_of_all_teams(self) -> frozenset[str]:
        """Return the groups that may read all teams without being admins."""
        return frozenset(
            group for group, text in json.loads(self.oidc_roles).items() if str(text).endswith(_ALL_TEAMS)
        )


class Settings(
    AccessSettings,
    ConsoleSettings,
    ContainerSettings,
    KubernetesSettings,
    MailSettings,
    ProcessSettings,
    SecretSettings,
    TelemetrySettings,
    TraceSettings,
    WorkflowSettings,
):
    """Settings of one process; construct with keyword arguments in tests, with `load()` elsewhere."""

    model_config = SettingsConfigDict(env_prefix="TOCSIN_", extra="ignore", frozen=True)

    database_url: str = Field(
        "postgresql://localhost/tocsin",
        description="Postgres shards: one URL, or ranges of partitions as `0-511=URL,512-1023=URL`; `spare=URL` "
        "adds an empty database, to which partitions can be moved.",
    )
    direct_url: str = Field(
        "",
        description="Direct addresses of the same databases, in the same form. Required behind PgBouncer for "
        "`tocsin db upgrade`, `tocsin cluster shard move` and fast starts of manual runs.",
    )
    database_schema: str = Field(
        "",
        description="Schema of tocsin's tables in a database that it shares with an application; `tocsin db upgrade` "
        "creates it. Empty: the role's default, usually `public`.",
    )
    broker_url: str = Field(
        "amqp://guest:guest@127.0.0.1:5672//",
        description="Celery broker; several URLs separated by `;` are used for failover. `database`: PostgreSQL "
        "takes its place, which is the default of `tocsin serve` and `celery beat`.",
    )
    broker_options: dict[str, Any] = Field(
        {},
        description="Transport options of the broker, as `broker_transport_options` of Celery: "
        '`{"master_name": "main"}`.',
    )
    broker_tls: dict[str, Any] = Field(
        {},
        description='TLS options of the broker, as `broker_use_ssl` of Celery: `{"ca_certs": "/etc/ca.pem"}`.',
    )
    queue_spread: int = Field(
        1,
        ge=1,
        le=MAX_SPREAD,
        description="Number of queues for each tier of a pool; docs/reference/server-requirements.md has the order "
        "in which to change it.",
    )
    pools: str = Field(
        DEFAULT_POOL,
        description="Pools that a worker serves, separated by commas; jobs select one with `pool`. "
        "A name has up to 32 lower-case letters, digits and hyphens.",
    )
    teams: str = Field(
        "",
        description="Teams whose runs a worker executes, separated by commas; `*` or empty: all. Its workflows, "
        "functions, release and Celery app belong to these teams; see docs/operation/access.md.",
    )
    release: str = Field(
        "",
        description="Name of the release of a worker's workflows, such as `shop-1.4.2`. A workflow stays on the "
        "release on which it began; see docs/guides/releases.md.",
    )
    message_hold: float = Field(
        5.0,
        gt=0,
        le=600,
        description="Time after which a worker returns a message to the broker if the run's database is down.",
    )
    celery_app: str = Field(
        "",
        description="Your Celery app, as for `celery -A`: tasks of kind `celery` use its routes and serializer, "
        "and the worker executes durable canvases. "
        "Empty: tasks of no known app go to the job's queue with default options.",
    )
    delayed_broker_url: str = Field(
        "",
        description="Broker of the Celery app whose delayed tasks the nodes store. Empty: TOCSIN_BROKER_URL, or "
        "within `celery beat` the app's broker.",
    )
    delayed_rate: int = Field(5000, ge=1, description="Maximum delayed tasks that are sent per second.")
    celery_task_id: Literal["run", "uuid"] = Field(
        "run",
        description="ID of the Celery tasks that are sent. `run`: the run ID. `uuid`: a UUID derived from the run "
        "ID, which is then in the header `tocsin-run-id`.",
    )
    beat_scheduler: str = Field(
        "",
        description="Scheduler class that `celery beat -S beatshard.LeaseScheduler` runs, as for `-S`. Empty: the "
        "app's `beat_scheduler`.",
    )
    beat_strict: bool = Field(
        False,
        description="`celery beat -S beatshard.Scheduler` does not start if an entry of `beat_schedule` is refused. "
        "By default it logs the entry and starts with the others.",
    )
    api_url: str = Field("http://127.0.0.1:7420", description="URL of the API for the CLI.")
    api_public_url: str = Field(
        "",
        description="URL of the API for callbacks from targets, links in notifications, and browsers that return "
        "from a login; empty: TOCSIN_API_URL.",
    )
    namespace: str = Field("default", description="Namespace of jobs created without a token.")

    retention_days: int = Field(30, ge=1, le=3650, description="Days that a run is kept after its end.")
    output_days: int = Field(
        0,
        ge=0,
        le=3650,
        description="Days that outputs and logs are kept; 0: as long as the run history. Outputs of up to "
        "1,000 bytes are always kept with their run.",
    )
    days_ahead: int = Field(
        7, ge=2, le=60, description="Days for which database partitions are created ahead of time."
    )

    look_ahead: float = Field(2.5, gt=0, le=60, description="How far ahead a node reads triggers.")
    poll_interval: float = Field(1.0, gt=0, le=10, description="Time between two look-ahead reads of a node.")
    max_lead: float = Field(60.0, ge=0, le=300, description="Has no effect; accepted for compatibility.")
    min_burst: int = Field(500, ge=1, description="Has no effect; accepted for compatibility.")
    fire_batch: int = Field(2000, ge=1, le=50_000, description="Maximum triggers fired in one transaction.")
    recovery_rate: int = Field(
        2000,
        ge=1,
        description="Late triggers per second and shard that a node fires after an outage, in addition to those on "
        "time; doubled every 30 s while the backlog does not shrink.",
    )
    node_lease: float = Field(
        4.0,
        ge=0.5,
        le=60,
        description="Lease of a node on its partitions. With ZooKeeper it is the session timeout, "
        "which the server may raise to twice its tickTime.",
    )
    coordinator: str = Field(
        "postgres",
        description="Service that assigns partitions to nodes: `postgres` (in the first shard), or "
        "`zookeeper://host:port,host:port/chroot`.",
    )
    zone: str = Field("", description="Availability zone of this node: a label such as `eu-west-1a`.")
    zookeeper_auth: str = Field(
        "",
        repr=False,
        description="`user:password` of the nodes for ZooKeeper (digest), which protects their data. "
        "Empty: no authentication.",
    )
    zookeeper_next_auth: str = Field(
        "",
        repr=False,
        description="`user:password` that will replace `TOCSIN_ZOOKEEPER_AUTH`, while it is being changed.",
    )
    confirm_timeout: float = Field(
        10.0,
        gt=0,
        le=300,
        description="Time to wait for a broker confirm before a message is published again.",
    )
    publish_window: int = Field(1000, ge=1, le=65_535, description="Maximum messages without a confirm.")
    republish_after: float = Field(
        300.0, ge=1, description="Time after which an unclaimed run is published again."
    )
    reap_interval: float = Field(2.0, gt=0, le=60, description="Time between two checks for expired leases.")

    run_lease: float = Field(
        30.0,
        ge=1,
        le=3600,
        description="Lease of an attempt; it expires after this time without a heartbeat.",
    )
    heartbeat_interval: float = Field(
        10.0, gt=0, le=600, description="Time between two heartbeats of a worker."
    )
    worker_slots: int = Field(
        2000,
        ge=1,
        le=20_000,
        description="Concurrent runs of one worker process. "
        f"Unless you set this variable, one host gets at most {SLOTS_PER_TARGET} of them.",
    )
    claim_batch: int = Field(200, ge=1, le=5000, description="Maximum runs claimed in one statement.")
    drain_timeout: float = Field(
        25.0, ge=0, description="Time that runs have to finish when their worker stops."
    )
    api_drain: float = Field(
        5.0,
        ge=0,
        le=3600,
        description="Time for which the API still serves requests when it stops, while `/readyz` fails.",
    )
    output_limit: int = Field(
        262_144,
        ge=0,
        le=16_777_216,
        description="Bytes of a run's output that are kept, half from the beginning and half from the end.",
    )
    body_limit: int = Field(
        json_body.DEFAULT_LIMIT,
        ge=1024,
        description="Maximum size of an API request body in bytes. Unless you set this variable, "
        "the start of a workflow, a message to a workflow and a callback can have 16 MiB.",
    )

    http_allow: str = Field(
        "",
        description="Private targets that HTTP tasks may call: address ranges and host names, such as "
        "`10.20.0.0/16,billing.internal,*.svc.cluster.local`. The same for workers and API.",
    )
    proxy_mode: Literal["address", "name", "off"] = Field(
        "address",
        description="Use of `HTTPS_PROXY` and `HTTP_PROXY` for HTTP tasks and notifications. `address`: the proxy "
        "receives an address that the worker has checked. `name`: the proxy resolves names, and must refuse private "
        "addresses itself. `off`: no proxy. See docs/reference/http-tasks.md.",
    )
    http_per_host: int = Field(
        0,
        ge=0,
        le=20_000,
        description="Concurrent calls from one worker to one host; further runs stay queued. "
        "0: the limit follows from `TOCSIN_WORKER_SLOTS`.",
    )
    signing_key: SecretStr = Field(
        SecretStr(""),
        description="Key for the `Tocsin-Signature` of HTTP calls, at least 16 bytes. With several keys separated by "
        "`,` each call has one signature per key. Empty: calls are not signed.",
    )
    response_limit: int = Field(
        2 * json_body.VALUE_LIMIT,  # a response has other fields next to the value
        ge=0,
        le=1_073_741_824,
        description="Maximum bytes of an HTTP response that are decompressed, or evaluated by a poll.",
    )

    @classmethod
    def settings_customise_sources(
        cls,
        settings_cls: type[BaseSettings],
        init_settings: PydanticBaseSettingsSource,
        env_settings: PydanticBaseSettingsSource,
        dotenv_settings: PydanticBaseSettingsSource,
        file_secret_settings: PydanticBaseSettingsSource,
    ) -> tuple[PydanticBaseSettingsSource, ...]:
        """Add the contents of `TOCSIN_<NAME>_FILE` to the variables. Raises InvalidError."""
        assert isinstance(env_settings, EnvSettingsSource)
        contents = {
            f"tocsin_{name.lower()}": content
            for name in _settings_with_file_form()
            if (content := read_variable_file(f"TOCSIN_{name}")) is not None
        }
        env_settings.env_vars = {**env_settings.env_vars, **contents}
        return init_settings, env_settings

    @field_validator(
        "database_url",
        "broker_url",
        "delayed_broker_url",
        "coordinator",
        "zookeeper_auth",
        "zookeeper_next_auth",
        "zone",
        "http_allow",
        "signing_key",
    )
    @classmethod
    def _check_formats(cls, value: Any, info: ValidationInfo) -> Any:
        checks: dict[str, Callable[[Any], object]] = {
            "database_url": parse_shards,
            "broker_url": parse_brokers,
            "delayed_broker_url": lambda urls: urls and parse_brokers(urls),
            "coordinator": parse_coordinator,
            "zookeeper_auth": parse_auth,
            "zookeeper_next_auth": parse_auth,
            "zone": check_zone,
            "http_allow": parse_egress,
            "signing_key": lambda key: parse_keys(key.get_secret_value()),
        }
        checks[str(info.field_name)](value)
        return value

    @model_validator(mode="after")
    def _check_consistency(self) -> Settings:
        if self.heartbeat_interval * 2 > self.run_lease:
            raise ValueError("TOCSIN_HEARTBEAT_INTERVAL must be at most half of TOCSIN_RUN_LEASE")
        if self.output_limit > self.response_limit:
            raise ValueError("TOCSIN_RESPONSE_LIMIT must be at least TOCSIN_OUTPUT_LIMIT")
        if not re.fullmatch(r"(?!pg_)([a-z_][a-z0-9_]{0,62})?", self.database_schema):
            raise ValueError(
                "TOCSIN_DATABASE_SCHEMA must be a name of lower-case letters, digits and _, such as tocsin"
            )
        if self.zookeeper_next_auth and not self.zookeeper_auth:
            raise ValueError("TOCSIN_ZOOKEEPER_NEXT_AUTH needs TOCSIN_ZOOKEEPER_AUTH, which it will replace")
        _ = self.shards, self.broker_urls, self.pool_names, self.egress, self.signing_keys, self.policy
        _ = self.group_roles, self.served_teams
        return self

    @cached_property
    def broker_urls(self) -> list[str]:
        """Return the brokers, all of one kind, in the order of failover."""
        return parse_brokers(self.broker_url)

    @property
    def has_broker(self) -> bool:
        """Return whether messages pass through a broker, and not through the database."""
        return self.broker_kind != DATABASE

    @property
    def broker_kind(self) -> str:
        """Return `database`, `RabbitMQ` or `Redis`."""
        return broker_kind(self.broker_urls[0])

    def with_broker(self, url: str, **options: Any) -> Settings:
        """Return a copy for another broker, with the same shard map. Raises ValueError."""
        return self.model_copy(update={"broker_url": url, "broker_urls": parse_brokers(url), **options})

    @field_validator("release")
    @classmethod
    def _check_release(cls, name: str) -> str:
        if name and not re.fullmatch(RELEASE_PATTERN, name):
            raise ValueError(
                f"{name[:80]!r} is not a valid name; use up to 64 letters, digits and ._+-, such as shop-1.4.2"
            )
        return name

    @cached_property
    def pool_names(self) -> list[str]:
        """Return the pools that a worker serves. Raises ValueError."""
        return parse_pools(self.pools.split(","))

    @cached_property
    def served_teams(self) -> ServedTeams:
        """Return the teams that a worker serves. Raises ValueError."""
        try:
            return ServedTeams.parse(self.teams)
        except ValueError as error:
            raise ValueError(f"TOCSIN_TEAMS: {error}") from None

    @cached_property
    def shards(self) -> ShardMap:
        """Return the map from partitions to databases; it follows moves, so each Settings has its own."""
        return parse_shards(self.database_url, self.direct_url, self.database_schema)

    @cached_property
    def slots_per_target(self) -> int:
        """Return the most worker slots for one target; 0 if the operator has chosen the number of slots.

        A copy with another number of slots keeps a value that was read before.
        """
        return 0 if "worker_slots" in self.model_fields_set else SLOTS_PER_TARGET

    @property
    def value_body_limit(self) -> int:
        """Return the limit of a request body that carries values."""
        return self.body_limit if "body_limit" in self.model_fields_set else json_body.VALUE_LIMIT

    @property
    def activity_slots(self) -> int:
        """Return the slots of all activities, of which `workflow_slots` are for those that need a thread."""
        return self.workflow_slots if "workflow_slots" in self.model_fields_set else ACTIVITY_SLOTS

    @property
    def zookeeper(self) -> ZooKeeperAddress | None:
        """Return the ZooKeeper ensemble that coordinates the nodes; None when Postgres does."""
        return parse_coordinator(self.coordinator)

    @cached_property
    def egress(self) -> Egress:
        """Return the targets that HTTP tasks may call."""
        return parse_egress(self.http_allow)

    @cached_property
    def signing_keys(self) -> tuple[bytes, ...]:
        """Return the keys that sign HTTP calls."""
        return parse_keys(self.signing_key.get_secret_value())


def _settings_with_file_form() -> list[str]:
    """Return the names, without the prefix, of all settings but paths and those with a path setting."""
    fields = Settings.model_fields
    return [name.upper() for name in fields if not name.endswith("_file") and f"{name}_file" not in fields]


_BROKER_PARAMETERS = frozenset({"heartbeat", "connect_timeout", "login_method", "failover_strategy"})
# Removed from the URLs, because kombu would pass the text to the socket, and ignores it for Redis.
_CONNECT_TIMEOUT = re.compile(r"(?<=[?&])connect_timeout=([^&;]*)&?")


def parse_brokers(text: str) -> list[str]:
    """Return the brokers of TOCSIN_BROKER_URL. Raises ValueError."""
    urls = [url.strip() for url in text.split(";") if url.strip()]
    if urls == [DATABASE]:
        return urls
    if not urls or not all("://" in url for url in urls):
        raise ValueError(f"write a URL such as amqp://host, several separated by ;, or the word {DATABASE}")
    if len({is_amqp(url) for url in urls}) > 1:
        raise ValueError("the brokers must be of one kind, either all RabbitMQ or all Redis")
    for url in urls:
        database = urlsplit(url).path.strip("/")
        if url.startswith(("redis://", "rediss://")) and database and not database.isdecimal():
            raise ValueError(f"{database} is not the number of a Redis database, such as redis://host/0")
        for name, _ in parse_qsl(urlsplit(url).query):
            if name == "virtual_host" and url.startswith("redis+socket://"):  # the number of the database
                continue
            if name not in _BROKER_PARAMETERS and (is_amqp(url) or not name.startswith("ssl_")):
                raise ValueError(
                    f"unknown parameter {name} in the broker's URL; set TLS options in TOCSIN_BROKER_TLS, others in "
                    "TOCSIN_BROKER_OPTIONS"
                )
    connect_timeout_in(text)
    return [
        _CONNECT_TIMEOUT.sub("", url).rstrip("?&") if _CONNECT_TIMEOUT.search(url) else url for url in urls
    ]


def connect_timeout_in(broker_urls: str) -> float | None:
    """Return the seconds of the first `connect_timeout` in the URLs of brokers. Raises ValueError."""
    if (match := _CONNECT_TIMEOUT.search(broker_urls)) is None:
        return None
    if not re.fullmatch(r"\d{1,4}(\.\d+)?", seconds := match[1].strip()) or not float(seconds):
        raise ValueError(
            f"connect_timeout={seconds} is not valid; write the seconds, such as connect_timeout=10"
        )
    return float(seconds)


def load(**overrides: object) -> Settings:
    """Return the settings of this process, and warn about unknown variables.

    Raises InvalidError with each invalid variable and what to change.
    """
    for name, value in os.environ.items():
        if name.upper().startswith("TOCSIN_") and (warning := unknown(name.upper(), value)):
            _warn_once(warning)
    try:
        return Settings(**overrides)  # type: ignore[arg-type]
    except ValidationError as error:
        raise InvalidError([_problem(details) for details in error.errors()]) from None
    except SettingsError as error:  # its message has the name of the field in quotes
        name = "TOCSIN_" + str(error).split('"')[1].upper()
        fix = f'set {name} to a JSON object, such as {{"name": "value"}}'
        problem = Problem(pointer=name, code="setting", detail="the value is not valid JSON", fix=fix)
        raise InvalidError([problem]) from None


def unknown(name: str, value: str = "") -> str | None:
    """Return a warning about a variable TOCSIN_… that has no meaning; None for a known one."""
    valid_names = [*map(str.upper, Settings.model_fields), *CLIENT_VARIABLES, *OTHER_VARIABLES]
    short = name.removeprefix("TOCSIN_")
    if short.endswith("_FILE"):
        valid_names += [f"{stem}_FILE" for stem in (*_settings_with_file_form(), *CLIENT_VARIABLES)]
    if short in valid_names or _SERVICE_VARIABLE.fullmatch(f"{name}={value}"):
        return None
    near = difflib.get_close_matches(short, valid_names, n=1, cutoff=0.7)
    fix = f"write TOCSIN_{near[0]}" if near else "remove it; `tocsin help settings` lists the settings"
    return f"{name} is not a known setting and has no effect: {fix}"


@cache
def _warn_once(text: str) -> None:
    log.warning("setting_unknown: %s", text)


_VARIABLE = re.compile(r"TOCSIN_[A-Z_]*[A-Z]")


def _problem(error: object) -> Problem:
    assert isinstance(error, dict)
    message = str(error["msg"])
    named = _VARIABLE.search(message)  # an error about several settings contains their names
    name = (
        "TOCSIN_" + "_".join(map(str, error["loc"])).upper()
        if error["loc"]
        else named[0]
        if named
        else "TOCSIN_*"
    )
    fix = FIXES.get(error["type"], "").format(name=name, **error.get("ctx", {}))
    return Problem(
        pointer=name,
        code="setting",
        detail=detail(error["type"], message.replace(f"{name}: ", ""), name, error["input"]),
        fix=f"{fix} in {name}; `tocsin help settings` describes it"
        if fix
        else f"set {name} as `tocsin help settings` describes",
    )
