"""Conversion of crontabs, Kubernetes CronJobs and systemd timers to jobs; see docs/moving-in.md."""
