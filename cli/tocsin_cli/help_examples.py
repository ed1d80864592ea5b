"""Examples in the help of commands. A test parses each of them."""

from __future__ import annotations

_RUN = "run_7k2m9qd4ptjv80"
_ROOT_EXAMPLES = (
    "tocsin dev",
    "tocsin job create ping --every 5m --url https://example.com/ping",
    "tocsin job run ping --wait",
    "tocsin status",
)
_MAX_GROUP_EXAMPLES = 5
# An example belongs to the command that it begins with. A group shows the first example of each of its commands.
EXAMPLES = f"""\
tocsin dev --data ./tocsin-data
tocsin status
tocsin status -o json
tocsin ui
tocsin ui nightly-close
tocsin help job create
tocsin help production
tocsin help exit-codes
tocsin job create ping --every 5m --url https://example.com/ping
tocsin job create close --cron "30 2 * * *" --tz Europe/Berlin --celery billing.close --arg 7
tocsin job create report --cron @daily --image reports:1.4 --arg daily --env REGION=eu
tocsin job create sync --every 1h --workflow shop.stock.sync --kwarg full=true
tocsin job create alerts --slack '${{secret:slack-url}}'
tocsin job create -f nightly-close.tocsin.yaml
tocsin job list --name 'nightly-*' --label team=billing
tocsin job get nightly-close
tocsin job get nightly-close -o yaml
tocsin job run nightly-close --wait
tocsin job run nightly-close --for yesterday --again
tocsin job pause nightly-close --reason "database migration"
tocsin job pause --label team=billing --expect 12
tocsin job edit nightly-close --cron "0 3 * * *" --max-attempts 5
tocsin job resume nightly-close
tocsin job delete nightly-close --cancel-runs
tocsin run list nightly-close --since 2h
tocsin run list --waiting --tier critical
tocsin run list --status failed --reason timeout --from yesterday
tocsin run get {_RUN}
tocsin run summary --status failed --by cause,job
tocsin run logs {_RUN} --follow
tocsin run retry {_RUN} --wait
tocsin run retry {_RUN} --set http.json.amount=5
tocsin run why {_RUN}
tocsin run start-now {_RUN} --wait
tocsin run watch {_RUN} --timeout 10m
tocsin run cancel {_RUN} --reason "wrong input"
tocsin run cancel --job nightly-close --yes
tocsin failure list nightly-close --since 2h
tocsin failure summary
tocsin failure get {_RUN}
tocsin failure retry {_RUN}
tocsin failure retry --cause "http_status billing.internal 503"
tocsin failure dismiss --job nightly-close --expect 3
tocsin why nightly-close
tocsin why nightly-close "yesterday 02:30"
tocsin schedule explain "30 2 * * 1-5" --tz Europe/Berlin
tocsin calendar --from yesterday --missed
tocsin backfill start nightly-close --from 2027-03-01 --to 2027-03-07 --wait
tocsin backfill start nightly-close --from 2027-03-01 --again failed --dry-run
tocsin backfill start --label team=billing --from yesterday --again failed
tocsin backfill list nightly-close
tocsin backfill pause --label team=billing
tocsin report --owner billing --at-least 99.5%
tocsin apply jobs/ --dry-run
tocsin apply jobs/ --set billing --yes
tocsin diff jobs/
tocsin lint jobs/ --strict
tocsin export jobs/ --owner billing
tocsin workflow start shop.orders.pay 7 --id order-7 --wait
tocsin release list
tocsin release activate shop-1.5
tocsin release check -m shop.orders
tocsin release check -m shop.orders --move-to shop-1.5
tocsin workflow list --status running
tocsin workflow list --stuck
tocsin workflow get order-7
tocsin workflow signal order-7 approve true
tocsin workflow retry-now order-7
tocsin workflow retry-now --stuck
tocsin workflow reset order-7
tocsin workflow query order-7 total
tocsin workflow history order-7
tocsin workflow timeline order-7 --status failed
tocsin workflow stack order-7
tocsin workflow cancel order-7 --reason "customer request"
tocsin import crontab jobs/ --from /etc/cron.d --system --tz UTC --pool db-1
tocsin import cronjob jobs/ --from cronjobs.yaml --namespace billing
tocsin import beat -A proj jobs/
tocsin compare -A proj
tocsin delayed list --task shop.remind --before 1h
tocsin delayed cancel --stamp order=7
tocsin delayed move --task shop.remind --to 2h
tocsin login --server https://tocsin.example.com --profile production
tocsin profile use production
tocsin team whoami
tocsin team audit --actor ci -o jsonl
tocsin token create ci --role editor --lasts 720h
tocsin secret set billing-token
tocsin serve --host 0.0.0.0 --workers 2
tocsin api --processes 4
tocsin worker --tier critical --processes 4
tocsin worker list
tocsin cluster queue list
tocsin cluster shard move 100-199 --to spare
tocsin maintenance on --reason "database upgrade"
tocsin maintenance off
tocsin doctor
tocsin db upgrade --dry-run
tocsin ops export ./tocsin-ops
""".splitlines()


def examples_of(command: str) -> list[str]:
    """Return the examples of a command or a group, given as `tocsin job`."""
    if command == "tocsin":
        return list(_ROOT_EXAMPLES)
    return [example for example in EXAMPLES if f"{example} ".startswith(f"{command} ")]


def group_examples(group: str) -> list[str]:
    """Return the first example of each of the most common commands of a group."""
    first_examples: dict[str, str] = {}
    for example in examples_of(group):
        first_examples.setdefault(example.removeprefix(group).split()[0], example)
    return list(first_examples.values())[:_MAX_GROUP_EXAMPLES]
