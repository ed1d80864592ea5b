"""The dashboard for Grafana, as code: `python ops/grafana/dashboard.py > ops/grafana/tocsin.json`.

The five rows show guarantees, throughput, workers, stores and costs. Grafana's own builders generate the JSON; the
tests run every query against a live Prometheus.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator

from grafana_foundation_sdk.builders import dashboard, prometheus, timeseries
from grafana_foundation_sdk.cog.encoder import JSONEncoder
from grafana_foundation_sdk.models.dashboard import DataSourceRef

_SOURCE = DataSourceRef(type_val="prometheus", uid="${source}")
_RATE = "[$__rate_interval]"
_WIDTH, _HEIGHT = 8, 8  # of 24 columns
Query = tuple[str, str]  # expression, legend
Panel = tuple[str, str, str, tuple[Query, ...]]  # title, description, unit, queries


def _quantiles(metric: str, by: str = "") -> tuple[Query, ...]:
    legend = f" {{{{{by}}}}}" if by else ""
    labels = f"le, {by}" if by else "le"
    return tuple(
        (
            f"histogram_quantile({q}, sum by ({labels}) (rate({metric}_bucket{_RATE})))",
            f"p{round(q * 100)}{legend}",
        )
        for q in (0.5, 0.99)
    )


ROWS: dict[str, tuple[Panel, ...]] = {
    "The promise: on time, none missed": (
        (
            "Start after the scheduled time",
            "Of the first attempts. The promise is a p99 of two seconds.",
            "s",
            _quantiles("tocsin_run_start_delay_seconds", "tier"),
        ),
        (
            "Overdue schedules",
            "Triggers not fired 10 s after they were due. Anything but 0 is a fault.",
            "short",
            (("max by (shard) (tocsin_schedule_overdue)", "{{shard}}"),),
        ),
        (
            "Not run",
            "Scheduled times that an overlap policy skipped, or that were missed and dropped by the catch-up policy.",
            "short",
            (
                (
                    f'sum by (outcome) (increase(tocsin_schedule_fires_total{{outcome!="dispatched"}}{_RATE}))',
                    "{{outcome}}",
                ),
            ),
        ),
    ),
    "Flow": (
        (
            "Fired and ended",
            "Runs a second, as nodes send them and as they end.",
            "ops",
            (
                (f'sum(rate(tocsin_schedule_fires_total{{outcome="dispatched"}}{_RATE}))', "dispatched"),
                (f"sum by (result) (rate(tocsin_runs_total{_RATE}))", "{{result}}"),
            ),
        ),
        (
            "Waiting for a worker",
            "The oldest run of each tier.",
            "s",
            (("max by (tier) (tocsin_queue_oldest_age_seconds)", "{{tier}}"),),
        ),
        (
            "Dead letters",
            "Runs that failed permanently, and messages that no worker could read.",
            "short",
            (("sum by (kind) (tocsin_dead_letters)", "{{kind}}"),),
        ),
    ),
    "Teams": (
        (
            "Stuck workflows",
            "Live workflows that are unlikely to continue without a fix.",
            "short",
            (("sum by (team) (tocsin_workflows_stuck)", "{{team}}"),),
        ),
        (
            "Unresolved failures",
            "Failed runs that were neither retried nor dismissed.",
            "short",
            (("sum by (team) (tocsin_failures_unresolved)", "{{team}}"),),
        ),
    ),
    "Delayed Celery tasks": (
        (
            "Delayed tasks",
            "Stored and not sent yet, or still parked in the broker.",
            "short",
            (
                ("sum by (status) (tocsin_delayed_tasks)", "{{status}}"),
                ("max(tocsin_delayed_queue_depth)", "parked"),
            ),
        ),
        (
            "Overdue delayed tasks",
            "Age of the oldest task that is due.",
            "s",
            (("max(tocsin_delayed_oldest_due_age_seconds)", "oldest"),),
        ),
    ),
    "Workers": (
        (
            "Slots",
            "Used and free, of all workers.",
            "short",
            (("sum by (task, state) (tocsin_worker_slots)", "{{task}} {{state}}"),),
        ),
        (
            "Duration of an attempt",
            "By the kind of its task.",
            "s",
            _quantiles("tocsin_run_duration_seconds", "task"),
        ),
        (
            "Retries",
            "Per second, by the reason of the failure.",
            "ops",
            ((f"sum by (reason) (rate(tocsin_run_retries_total{_RATE}))", "{{reason}}"),),
        ),
    ),
    "Stores": (
        (
            "Reachable",
            "1 while all nodes reach the database, the broker, the coordinator.",
            "short",
            (
                ("min by (shard) (tocsin_shard_up)", "shard {{shard}}"),
                ("min(tocsin_broker_up)", "broker"),
                ("min(tocsin_coordinator_up)", "coordinator"),
            ),
        ),
        (
            "Partitions without a node",
            "Above 0: not fired. Below 0: claimed twice.",
            "short",
            (
                (
                    "max by (shard) (tocsin_partitions) - sum by (shard) (tocsin_partitions_owned)",
                    "{{shard}}",
                ),
            ),
        ),
        (
            "Not confirmed by the broker",
            "Runs that nodes have sent and that the broker has not taken yet.",
            "short",
            (("sum(tocsin_publisher_backlog)", "runs"),),
        ),
    ),
    "Costs": (
        (
            "CPU by role",
            "Cores in use.",
            "short",
            (
                (
                    f"sum by (role) (rate(process_cpu_seconds_total{_RATE}) * on (instance) group_left (role) "
                    "tocsin_build_info)",
                    "{{role}}",
                ),
            ),
        ),
        (
            "CPU of a million runs",
            "Of tocsin's own processes; the database's is in its own metrics.",
            "s",
            (
                (
                    f"1e6 * sum(rate(process_cpu_seconds_total{_RATE}) * on (instance) tocsin_build_info) "
                    f"/ sum(rate(tocsin_runs_total{_RATE}))",
                    "seconds",
                ),
            ),
        ),
        (
            "API",
            "Responses by path; p99.",
            "s",
            (
                (
                    "histogram_quantile(0.99, sum by (le, route) "
                    f"(rate(tocsin_api_request_duration_seconds_bucket{_RATE})))",
                    "{{route}}",
                ),
            ),
        ),
    ),
}


def queries() -> Iterator[str]:
    """Yield every query expression of the dashboard."""
    for panels in ROWS.values():
        for *_, panel_queries in panels:
            yield from (expression for expression, _ in panel_queries)


def render() -> str:
    """Return the dashboard as JSON for Grafana."""
    builder = (
        dashboard.Dashboard("tocsin")
        .uid("tocsin")
        .tags(["tocsin"])
        .refresh("30s")
        .time("now-3h", "now")
        .editable()
    )
    builder.with_variable(dashboard.DatasourceVariable("source").label("Prometheus").type("prometheus"))
    for title, panels in ROWS.items():
        builder.with_row(dashboard.Row(title))
        for name, description, unit, panel_queries in panels:
            panel = timeseries.Panel().title(name).description(description).unit(unit).datasource(_SOURCE)
            panel.span(_WIDTH).height(_HEIGHT)
            for expression, legend in panel_queries:
                panel.with_target(prometheus.Dataquery().expr(expression).legend_format(legend))
            builder.with_panel(panel)
    return JSONEncoder(sort_keys=True, indent=1).encode(builder.build()) + "\n"


if __name__ == "__main__":
    sys.stdout.write(render())
