"""The workflows of `streaming` with their hook."""

from tocsin import activity
from workflows.streaming import use_tenant

activity.around(use_tenant)
