"""Metrics from a process's `/metrics` endpoint, read with Prometheus's own parser."""

from __future__ import annotations

from collections.abc import Iterable

import httpx
from prometheus_client import Metric
from prometheus_client.parser import text_string_to_metric_families

from tests.support.patience import PATIENCE

Samples = dict[str, float]  # `name{label="value"}`, labels in order of their names → value


def families(address: str) -> list[Metric]:
    """Return all metrics of a process except those of the Python runtime."""
    response = httpx.get(f"{address}/metrics", timeout=PATIENCE, verify=False)  # plain HTTP
    response.raise_for_status()
    return [
        family
        for family in text_string_to_metric_families(response.text)
        if family.name.startswith("tocsin_")
    ]


def scrape(addresses: Iterable[str]) -> Samples:
    """Return the samples of these processes, added up as by `sum()`."""
    samples: Samples = {}
    for address in addresses:
        for family in families(address):
            for sample in family.samples:
                labels = ",".join(f'{name}="{value}"' for name, value in sorted(sample.labels.items()))
                name = f"{sample.name}{{{labels}}}" if labels else sample.name
                samples[name] = samples.get(name, 0.0) + sample.value
    return samples
